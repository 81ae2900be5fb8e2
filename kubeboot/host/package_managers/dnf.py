"""Updates with dnf 4, dnf 5 and yum."""

from __future__ import annotations

from collections.abc import Mapping

from kubeboot.host.package_managers.listing import Listing, Scripts, find, indented_after

_PROTECT = """
exclude="--exclude=$(echo "$protected" | tr ' ' ,)"
skip='--setopt=*.skip_if_unavailable=True'
"""
_LIST = """
check() { unlocked "$program" --assumeyes --quiet "$@" check-update || [ "$status" = 100 ]; }
solve() { unlocked "$program" --assumeno "$skip" "$@" upgrade || printed '^Transaction Summary'; }
unlocked "$program" --assumeyes clean expire-cache
if ! check '--setopt=*.skip_if_unavailable=False'; then
    section unavailable
    unlocked "$program" --assumeyes clean metadata
    check "$skip" || fail
fi
section available
solve "$exclude" || { solve && solve "$exclude" --setopt=best=False; } || fail
section solution
"""
"""dnf 5 does not say that it has skipped a repository, so the first check forbids that.

All other commands skip it, although RHEL's settings do not, so that the remaining updates are installed.
dnf 4 would go on offering its cached packages.

With `best=True`, an update that cannot be installed is an error, unless only kubeboot's exclusions cause it.
"""
_UPGRADE = """
unlocked "$program" --assumeyes "$skip" "$exclude" --setopt=best=False upgrade
"""


def _parse(sections: Mapping[str, str]) -> Listing:
    def rows(heading: str) -> set[str]:
        return set(find(r"^ (\S+)", indented_after(f"(?:{heading}).*:", sections["solution"])))

    installed = rows("Installing|Upgrading|Updating(?! and loading)|Downgrading")
    replaced = find(r"^ +replacing +(\S+?)(?:\.(?:noarch|x86_64|aarch64))?\s", sections["solution"])
    removed = rows("Removing").union(replaced)
    candidates = sections["available"].partition("\nObsoleting")[0]  # the solver needs only some of those
    available = rows("Skipping").union(find(r"^(\S+)\.\w+\s+\S+-\S+\s+\S+ *$", candidates))
    failure = sections.get("unavailable", "").strip()
    problems = find("Failed to download metadata.*", failure) or failure.splitlines()[-1:]
    return Listing(installed, removed, available - installed - removed, next(iter(problems), ""))


SCRIPTS = Scripts(_PROTECT + _LIST, _parse, _PROTECT + _UPGRADE)
