"""Updates with apt, which never remove a package."""

from __future__ import annotations

from collections.abc import Mapping

from kubeboot.host.package_managers.listing import Listing, Scripts, find, indented_after

_PROTECT = r"""
printf 'Package: %s\nPin: version *\nPin-Priority: -1\n\n' "$protected" >"$work/preferences"
eval "$(apt-config shell preferences Dir::Etc::Preferences/f lists Dir::State::Lists/d)"
cat "$preferences" >>"$work/preferences" 2>/dev/null
set -- apt-get -o "Dir::Etc::Preferences=$work/preferences"
is_stale() { printed '^(E: |W: Failed to fetch)'; }
"""
_COPY_LISTS = """
cp -a "${lists:?}" "$work/lists" 2>/dev/null || mkdir "$work/lists"
set -- "$@" -o "Dir::State::Lists=$work/lists" -o Dir::Cache::pkgcache= -o Dir::Cache::srcpkgcache=
"""
_DROP_STALE = """
rm -f "$work"/lists/*_Packages*
unlocked "$@" update
"""
"""The old list of a failing repository offers packages that cannot be fetched, which would stop all updates.

The Release files stay, because apt compares the new ones with them.
"""
_LIST = f"""{_COPY_LISTS}
unlocked "$@" update
section refresh
if is_stale; then {_DROP_STALE} fi
set -- "$@" --simulate --with-new-pkgs upgrade
unlocked "$@" || fail
section solution
! printed 'kept back' || unlocked "$@" -o APT::Get::Always-Include-Phased-Updates=true
section unphased
unlocked "$@" -o "Dir::Etc::Preferences=$preferences"
section unprotected
unlocked apt-mark showhold
section held
"""  # noqa: S608 - no SQL
"""Refreshes a copy of the package lists. apt-get's exit status is 0 even if no repository responds.

Older versions also describe phased updates as kept back.
"""
_UPGRADE = f"""
export UCF_FORCE_CONFFOLD=1
unlocked dpkg --force-confdef --force-confold --configure --pending
unlocked "$@" update
if is_stale; then {_COPY_LISTS}{_DROP_STALE} fi
unlocked "$@" --yes --with-new-pkgs upgrade \\
    -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold
"""
"""dpkg first completes what a power loss has interrupted. A new kernel is a new package."""


def _parse(sections: Mapping[str, str]) -> Listing:
    installed = set(find(r"^(?:Inst|Conf) (\S+)", sections["solution"]))
    available = {
        *find(r"^Inst (\S+) \[", sections["unprotected"]),
        *indented_after(".* kept back:", sections["unphased"]).split(),
    }
    problems = find(r"^(?:E: |W: (?=Failed to fetch))(.*)", sections["refresh"])
    left_out = available.difference(installed, sections["held"].split())
    return Listing(installed, set(), left_out, next(iter(problems), ""))


SCRIPTS = Scripts(_PROTECT + _LIST, _parse, _PROTECT + _UPGRADE)
