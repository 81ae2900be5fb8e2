"""Updates with zypper."""

from __future__ import annotations

from collections.abc import Mapping

from kubeboot.host.package_managers import protected
from kubeboot.host.package_managers.listing import Listing, Scripts, find, indented_after

_PROTECT = r"""
[ -e /etc/zypp/locks ] || install -m 644 /dev/null /etc/zypp/locks
cp /etc/zypp/locks "$work/locks" || exit
(set -f; printf '\n\ntype: package\nmatch_type: glob\nsolvable_name: %s\n' $protected) >>"$work/locks" || exit
set -- unshare --mount --propagation slave sh -c 'mount --bind "$0" /etc/zypp/locks && exec "$@"' \
    "$work/locks" zypper --non-interactive
"""
"""zypper cannot exclude packages. Only its own mount namespace has these locks, so none is left behind.

The mount point stays: an empty file means no locks, and removing it would unmount those of a concurrent run.
"""
_LIST = r"""
unlocked zypper --non-interactive refresh || printed 'Skipping repository' || fail
section refresh
printf '%s\n' "$output" | sed -n "s/.*Skipping repository '\(.*\)'.*/\1/p" | while IFS= read -r name; do
    unlocked zypper --non-interactive clean --metadata --raw-metadata -- "$name"
done
accepted "$@" --no-refresh --xmlout update --auto-agree-with-licenses --dry-run
solved=$?
section solution
accepted "$@" --no-refresh update --auto-agree-with-licenses --dry-run && [ "$solved" = 0 ] || fail
section summary
"""
"""Only the XML has exact names, and only the text lists the updates that are left out.

The cache of a failing repository offers packages that cannot be fetched, which would stop all updates.
"""
_UPGRADE = """
accepted "$@" update --auto-agree-with-licenses
"""


def _parse(sections: Mapping[str, str]) -> Listing:
    def names(actions: str) -> set[str]:
        lists = find(rf"(?s)<to-(?:{actions})[\w-]*>(.*?)</to-", sections["solution"])
        return set(find(r'<solvable type="package" name="([^"]+)"', "".join(lists)))

    left_out = indented_after(".* package updates? will NOT be installed:", sections["summary"]).split()
    locked = indented_after(".* locked and will not be changed.*", sections["summary"]).split()
    skipped = ", ".join(find("Skipping repository ('.*')", sections["refresh"]))
    return Listing(
        names("install|upgrade|downgrade|change"),
        names("remove"),
        {name for name in left_out if name not in locked or protected.is_protected(name)},
        skipped and f"zypper could not refresh {skipped}",
    )


SCRIPTS = Scripts(_PROTECT + _LIST, _parse, _PROTECT + _UPGRADE)
