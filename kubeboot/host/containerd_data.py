"""The commands that compare containerd's database with its files, and make it forget what is gone.

containerd trusts its database. If files of its data directory were deleted, it neither imports nor unpacks
them again, and no container can be created.
"""

from __future__ import annotations

from kubeboot.config.containerd import CTR, DATA_DIR
from kubeboot.host import model
from kubeboot.host.command import Command, Query
from kubeboot.host.commands import ABSENT_STATUS, sh
from kubeboot.host.containerd import LISTENING, NO_CONTAINERD

_UNPACKED = "containerd.io/gc.ref.snapshot.overlayfs"
"""The label of an image's configuration that keeps its unpacked layers from garbage collection."""
_UNREADABLE = "invalid database|checksum error|version mismatch|file size too small"
"""The errors of bbolt about a file that it cannot open."""
_PROBE = "kubeboot-cleanup"

_FUNCTIONS = f"""\
{LISTENING}export LC_ALL=C CONTAINERD_SUPPRESS_DEPRECATION_WARNINGS=1
root() {{
    ctr plugins ls --detailed type==io.containerd.content.v1 |
        sed -n 's|^[[:space:]]*root[[:space:]]*\\(/.*\\)/io\\.containerd\\.content.*|\\1|p'
}}
if ! contents=$({CTR} content ls); then
    ctr plugins ls --detailed id==bolt | grep -qE '{_UNREADABLE}' && root=$(root) || exit
    echo "database ${{root:-{DATA_DIR}}}/io.containerd.metadata.v1.bolt/meta.db"
    exit 0
fi
case $contents in *sha256:*) root=$(root) ;; *) exit 0 ;; esac
[ "$root" ] || exit 0
blobs=$root/io.containerd.content.v1.content/blobs overlay=$root/io.containerd.snapshotter.v1.overlayfs
lost_blobs() {{
    echo "$contents" | while read -r digest size rest; do
        case $digest in sha256:*) ;; *) continue ;; esac
        [ "$size" = 0B ] || [ -s "$blobs/sha256/${{digest#*:}}" ] || echo "$digest"
    done
}}
lost_layers() {{
    case $contents in *{_UNPACKED}=*) ;; *) return 0 ;; esac
    if ! listed=$({CTR} snapshots ls 2>&1); then
        echo "$listed" | grep -qE '{_UNREADABLE}' || {{ echo "$listed" >&2; return 1; }}
        echo "database $overlay/metadata.db"; return 0
    fi
    set -- "$overlay"/snapshots/*/fs
    [ -e "$1" ] || set --
    count=$(echo "$listed" | grep -cE ' (Active|Committed|View) *$')
    if [ "$count" -gt $# ] || {{ [ "$count" -gt 0 ] && [ -z "$(find "$@" -type f -print -quit)" ]; }}; then
        echo "layers $overlay/snapshots"; return 0
    fi
    # The list omits a snapshot that only the main database has. An unknown one has its key in the error.
    for key in $(echo "$contents" | grep -o '{_UNPACKED}=sha256:[0-9a-f]*' | cut -d = -f 2) \\
        $({CTR} containers ls -q); do
        case $listed in *"$key"*) continue ;; esac
        case $({CTR} snapshots info "$key" 2>&1) in
            *"$key"*) ;;
            *"not found"*) echo "layers $overlay/metadata.db"; return 0 ;;
        esac
    done
}}
lost() {{
    [ -z "$(lost_blobs)" ] || echo "blobs $blobs"
    lost_layers
}}
"""

_LIST = f"""\
{_FUNCTIONS}found=$(lost) || exit
[ "$found" ] || exit 0
sleep 1
contents=$({CTR} content ls) && again=$(lost) || exit
echo "$again" | grep -Fx "$found"
exit 0
"""
"""A loss must be seen twice, because garbage collection may delete a file after it was listed."""

_FORGET = f"""\
{_FUNCTIONS}collect() {{ lease=$({CTR} leases create --expires 1m) && {CTR} leases rm --sync "$lease"; }}
left=3
while layers=$(lost_layers) && [ "$layers" ] && [ "$left" -gt 0 ]; do
    tasks=$({CTR} tasks ls) && ids=$({CTR} containers ls -q) || exit
    for id in $ids; do
        echo "$tasks" | grep "^$id " | grep -qv STOPPED || {CTR} containers rm "$id"
    done
    echo "$contents" | awk 'index($0, "{_UNPACKED}=") {{ print $1 }}' | while read -r digest; do
        {CTR} content label "$digest" {_UNPACKED}=
    done
    collect || exit
    contents=$({CTR} content ls) || exit
    left=$((left - 1))
done >/dev/null
# A new metadata.db reuses the numbers of directories. The first removal from it deletes the former ones.
if [ "$left" -lt 3 ] && [ -z "$layers" ]; then
    for attempt in 1 2 3; do {CTR} snapshots prepare {_PROBE} && break; done
    {CTR} snapshots rm {_PROBE}
    collect
fi >/dev/null 2>&1
names=$({CTR} images ls -q) || exit
checked=$({CTR} images check 2>/dev/null)
case $names:$checked in :* | *:REF*) ;; *) echo "containerd cannot check its images" >&2; exit 1 ;; esac
usable=$(echo "$checked" | awk '$4 == "complete" || $NF == "true" {{ print $1 }}')
for name in $names; do
    echo "$usable" | grep -qFx "$name" || {CTR} images rm "$name" || exit
done
for digest in $(lost_blobs); do {CTR} content rm "$digest"; done
exit 0
"""
"""Garbage collection removes the unpacked layers that no running container uses, and containerd unpacks them
again on demand. An image is removed only if it can neither run nor be unpacked."""


def list_lost() -> Query[tuple[model.LostData, ...]]:
    """Query the parts of containerd's data that are missing or damaged; none if containerd does not run."""
    script = sh("lost data", _LIST)
    return Query(script, _parse, if_absent=((),), absent_statuses=NO_CONTAINERD, deadline=120.0)


def _parse(out: bytes) -> tuple[model.LostData, ...]:
    rows = (line.partition(" ") for line in out.decode(errors="replace").splitlines())
    return tuple(model.LostData(path, is_database=kind == "database") for kind, _, path in rows if path)


def forget_lost() -> Command:
    """Remove from containerd's database what has lost its files. Running containers are left alone."""
    return Command(sh("forget lost data", _FORGET), done_statuses=(ABSENT_STATUS,), deadline=600.0)
