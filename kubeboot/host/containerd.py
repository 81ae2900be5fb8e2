"""The commands for containerd's images and containers, and the parsers of their output."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from typing import Any

from kubeboot.config import cri
from kubeboot.config.containerd import CTR, DATA_DIR, SOCKET
from kubeboot.host.command import NOT_FOUND_STATUS, Command, Query
from kubeboot.host.commands import ABSENT_STATUS, sh
from kubeboot.host.model import (
    CONTAINER_PREFIX,
    Container,
    DamagedImage,
    EtcdRestore,
    Image,
    StandaloneContainer,
)
from kubeboot.pki.addresses import is_ip

ETCDUTL = f"{CONTAINER_PREFIX}etcdutl"
"""The container that restores a snapshot; a killed run may have left one."""
_CTR = tuple(CTR.split())
NO_CONTAINERD = (NOT_FOUND_STATUS, ABSENT_STATUS)
_PINNED = "io.cri-containerd.pinned=pinned"
_SANDBOX = ("io.cri-containerd.kind", "sandbox")
_IMAGE = re.compile(r"^(?P<name>\S+)\s+\S+\s+(?P<digest>sha256:[0-9a-f]{64})\s.*?(?P<labels>\S+)\s*$")

LISTENING = f"""\
[ ! -e {cri.RECORD} ] || exit {ABSENT_STATUS}
listening=
while read -r line; do
    case $line in *" {SOCKET}") listening=1 ;; esac
done </proc/net/unix
[ "$listening" ] || exit {ABSENT_STATUS}
"""
"""`ctr` itself would wait for ten seconds for a socket on which nothing listens. On a machine with an
external runtime the socket belongs to other software, such as Docker."""
_IMAGES = f"{LISTENING}exec {CTR} images ls\n"
_CONTAINERS = f"""\
{LISTENING}ids=$({CTR} containers ls -q) || exit
for id in $ids; do {CTR} containers info "$id" 2>/dev/null; done
echo "TASKS"
exec {CTR} tasks ls
"""
_NAMESPACES = f"""\
{LISTENING}names=$(ctr namespaces ls -q) || exit
for name in $names; do
    content=$(ctr -n "$name" containers ls -q && ctr -n "$name" images ls -q) || exit
    [ -z "$content" ] || echo "$name"
done
"""
_STOP_TASK = f"""\
{CTR} tasks ls | while read -r id pid status; do
    [ "$id $status" = "$1 RUNNING" ] && kill -TERM "$pid" 2>/dev/null || continue
    left=100
    while [ -e "/proc/$pid" ] && [ "$left" -gt 0 ]; do sleep 0.1; left=$((left - 1)); done
done
"""


def list_images() -> Query[tuple[Image, ...]]:
    """Images in the k8s.io namespace; none without a running containerd."""
    return Query(sh("images", _IMAGES), parse_images, if_absent=((),), absent_statuses=NO_CONTAINERD)


def list_containers() -> Query[tuple[Container, ...]]:
    """Containers in the k8s.io namespace with their labels and main processes."""
    return Query(
        sh("containers", _CONTAINERS), parse_containers, if_absent=((),), absent_statuses=NO_CONTAINERD
    )


_RESERVATIONS = f"""\
{LISTENING}cd "$1" 2>/dev/null || exit {ABSENT_STATUS}
head -v -n 1 -- * 2>/dev/null
printf '\\nSANDBOXES\\n'
{CTR} containers ls -q && {CTR} leases ls -q || exit {ABSENT_STATUS}
printf '\\nSANDBOXES\\n'
head -v -n 1 -- * 2>/dev/null
exit 0
"""
"""containerd 2 reserves a sandbox's address before it has a container, but after it has a lease with its id.
The files are read before and after the ids, so that a pod that starts or ends meanwhile is no leak."""
_RESERVATION = re.compile(r"^==> (\S+) <==\n(\S*)", re.MULTILINE)


def list_leaked_addresses(directory: str) -> Query[tuple[str, ...]]:
    """The addresses in a directory of the CNI plugin host-local whose sandbox containerd does not know."""
    argv = sh("reservations", _RESERVATIONS, directory)
    return Query(argv, _leaked_addresses, if_absent=((),), absent_statuses=NO_CONTAINERD)


def _leaked_addresses(out: bytes) -> tuple[str, ...]:
    before, ids, after = out.decode(errors="replace").split("\nSANDBOXES\n")
    lasting, known = set(_RESERVATION.findall(before)) & set(_RESERVATION.findall(after)), set(ids.split())
    return tuple(sorted(name for name, owner in lasting if is_ip(name) and owner not in known))


def list_namespaces() -> Query[tuple[str, ...]]:
    """Namespaces that have containers or images; none without a running containerd."""
    return Query(
        sh("namespaces", _NAMESPACES),
        lambda out: tuple(out.decode().split()),
        if_absent=((),),
        absent_statuses=NO_CONTAINERD,
    )


def dump_config_of(executable: str, config: str) -> Query[str]:
    """Query a file as a copy of containerd reads it. The copy may lie on a file system with `noexec`."""
    script = '[ ! -x "$1" ] || [ ! -e "$2" ] || exec "$1" --config "$2" config dump'
    return Query(sh("config-dump", script, executable, config), lambda out: out.decode(errors="replace"))


def dump_config() -> Query[str]:
    """containerd's effective configuration: its files merged with its defaults."""
    argv = ("containerd", "config", "dump")
    return Query(
        argv, lambda out: out.decode(errors="replace"), if_absent=("",), absent_statuses=(1, NOT_FOUND_STATUS)
    )


def import_images(pinned: bool) -> Command:
    """Reads an OCI layout from stdin. `--local` is three times as fast as the daemon's transfer service."""
    return Command((*_CTR, "images", "import", "--local", *_pinned_label(pinned), "-"), deadline=3600.0)


def pull_image(name: str, hosts_directory: str, *, pinned: bool) -> Command:
    """Pull an image from the registry that the files in this directory name."""
    options = ("--hosts-dir", hosts_directory, *_pinned_label(pinned))
    return Command((*_CTR, "images", "pull", *options, name), deadline=3600.0)


def _pinned_label(pinned: bool) -> tuple[str, ...]:
    return ("--label", _PINNED) if pinned else ()


def remove_image(name: str) -> Command:
    return Command((*_CTR, "images", "rm", name), (b"not found",))


def pin_image(name: str, *, pinned: bool) -> Command:
    """An empty value removes the label."""
    label = _PINNED if pinned else f"{_PINNED.partition('=')[0]}="
    return Command((*_CTR, "images", "label", name, label), () if pinned else (b"not found",))


def remove_task(id: str) -> Command:
    """Kill a container's processes."""
    return Command((*_CTR, "tasks", "delete", "--force", id), (b"not found",), deadline=30.0)


def remove_container(id: str) -> Command:
    """Delete a container and its snapshot; it must have no task."""
    return Command((*_CTR, "containers", "rm", id), (b"not found",))


def restore_container(snapshot: str, to: str, tool: EtcdRestore) -> StandaloneContainer:
    """Return the container in which etcdutl from etcd's own image restores a snapshot.

    The skipped revisions count as compacted, so a client that watches from one of them lists again.
    """
    folder, _, name = to.rpartition("/")
    etcdutl = ("etcdutl", "snapshot", "restore", "/snapshot.db", "--data-dir", f"/data/{name}",
             "--name", tool.member, "--initial-cluster", f"{tool.member}={tool.peer_url}",
             "--initial-advertise-peer-urls", tool.peer_url, "--initial-cluster-token", tool.token,
             "--bump-revision", str(tool.revision_bump), "--mark-compacted")  # fmt: skip
    mounts = ((snapshot, "/snapshot.db", "ro"), (folder, "/data", "rw"))
    return StandaloneContainer(ETCDUTL, tool.image, etcdutl, mounts)


def restore_snapshot(snapshot: str, to: str, tool: EtcdRestore) -> Command:
    """Run that container without a network."""
    container = restore_container(snapshot, to, tool)
    mounts = (word for mount in container.mounts for word in ("--mount", _mount(*mount)))
    argv = (*_CTR, "run", "--rm", *mounts, container.image, container.id, *container.command)
    return Command(argv, deadline=1800.0, repeatable=False)


def start_container(container: StandaloneContainer) -> Command:
    """The container outlives the command. A control group below `k8s.io` would leave that one behind."""
    binds = (_mount(*mount) for mount in container.mounts)
    in_memory = (f"type=tmpfs,src=tmpfs,dst={path},options=mode=1777" for path in container.tmpfs)
    mounts = (word for mount in (*binds, *in_memory) for word in ("--mount", mount))
    user = () if container.user is None else ("--user", f"{container.user}:{container.user}")
    options = ("--detach", "--net-host", "--cgroup", f"/{container.id}", *user)
    log = ("--log-uri", f"file://{container.log}")
    argv = (*_CTR, "run", *options, *log, *mounts, container.image, container.id, *container.command)
    return Command(argv, repeatable=False)


def stop_task(id: str) -> Command:
    """Send SIGTERM to a container's main process, and wait for it for ten seconds at most."""
    return Command(sh("end", LISTENING + _STOP_TASK, id), done_statuses=(ABSENT_STATUS,))


def _mount(path: str, destination: str, mode: str) -> str:
    """Return a value of `--mount`, which ctr reads as a line of CSV."""
    source = f"src={path}".replace('"', '""')
    return f'type=bind,"{source}",dst={destination},options=rbind:{mode}'


def parse_images(out: bytes) -> tuple[Image, ...]:
    """Parse `ctr images ls`, which has an entry for each image's ID too."""
    matches = [match for line in out.decode().splitlines() if (match := _IMAGE.match(line))]
    ids = {match["digest"]: match["name"] for match in matches if match["name"].startswith("sha256:")}
    return tuple(
        Image(
            match["name"],
            match["digest"],
            _PINNED in match["labels"].split(","),
            ids.get(match["digest"], ""),
        )
        for match in matches
        if not match["name"].startswith("sha256:")
    )


def parse_containers(out: bytes) -> tuple[Container, ...]:
    """Parse the JSON documents of `ctr containers info`, a line TASKS, and `ctr tasks ls`."""
    text, _, tasks = out.decode(errors="replace").rpartition("TASKS\n")
    rows = (line.split() for line in tasks.splitlines())
    pids = {row[0]: int(row[1]) for row in rows if len(row) == 3 and row[2] == "RUNNING"}
    return tuple(_container(data, pids) for data in _documents(text))


def _documents(text: str) -> Iterable[dict[str, Any]]:
    decoder, position = json.JSONDecoder(), 0
    while (position := text.find("{", position)) >= 0:
        data, position = decoder.raw_decode(text, position)
        yield data


def _container(data: Mapping[str, Any], pids: Mapping[str, int]) -> Container:
    labels = {str(key): str(value) for key, value in (data.get("Labels") or {}).items()}
    return Container(
        id=data["ID"],
        image=data.get("Image", ""),
        name=labels.get("io.kubernetes.container.name", ""),
        pod=labels.get("io.kubernetes.pod.name", ""),
        namespace=labels.get("io.kubernetes.pod.namespace", ""),
        sandbox=_SANDBOX in labels.items(),
        pid=pids.get(data["ID"], 0),
        labels=labels,
    )


# Unpacked images with damaged files. After a power loss a file can be empty that was unpacked shortly before.
# containerd keeps using the unpacked layers, even for an image that is deleted and imported again.

_LOGS = "/var/log/containers"
"""A link for each container that the kubelet keeps; its name ends in the container's id."""
LAYERS = f"{DATA_DIR}/io.containerd.content.v1.content/blobs/sha256"
_COMPLAINTS = (
    "exec format error|accessing a corrupted shared library|file too short|invalid ELF header|"
    "cannot read file data"
)
"""The messages of a container whose program or library is damaged."""
_DAMAGED = f"""\
{LISTENING}export LC_ALL=C
logs=$(find -L "$1" -maxdepth 1 -name '*.log' -size -2 -exec grep -lE "$3" {{}} + 2>/dev/null)
[ "$logs" ] || exit 0
containers=$({CTR} containers ls) snapshots=$({CTR} snapshots ls) contents=$({CTR} content ls) || exit
layers() {{ # CONTAINER DIRECTORIES: each layer's snapshot, digest and directory, the uppermost first
    printf '%s\\n' "$snapshots" "$contents" | awk -v id="$1" -v directories="$2" '
        /containerd\\.io\\// {{ labels[$1] = $0; next }}
        {{ parent[$1] = $2 }}
        END {{
            snapshot = parent[id]
            for (n in labels) if (index(labels[n], "ref.snapshot.overlayfs=" snapshot)) config = n
            for (n in labels) if (index(labels[n], "ref.content.config=" config)) manifest = labels[n]
            count = split(directories, directory, ":")
            for (n = 1; n <= count; n++) {{
                label = "ref.content.l." (count - n) "=sha256:"
                print snapshot, substr(manifest, index(manifest, label) + length(label), 64), directory[n]
                snapshot = parent[snapshot]
            }}
        }}'
}}
echo "$logs" | while IFS= read -r log; do
    id=${{log##*-}} id=${{id%.log}}
    image=$(echo "$containers" | awk -v id="$id" '$1 == id {{ print $2 }}')
    case "$seen " in *" $image "*) continue ;; esac
    seen="$seen $image"
    mounts=$({CTR} snapshots mounts /mnt "$id" 2>/dev/null) || continue
    mounts=${{mounts#*lowerdir=}}
    layers "$id" "${{mounts%%[, ]*}}" | while read -r snapshot digest directory; do
        tar --diff --file "$2/$digest" --directory "$directory" 2>/dev/null |
            sed -n -e 's/: Size differs$//p' -e 's/: Contents differ$//p' | sed "s|^|$image $snapshot |"
    done
done
"""
_REMOVE_SNAPSHOT = f"""\
{LISTENING}left=10
while [ "$left" -gt 0 ] && {CTR} snapshots info "$1" >/dev/null 2>&1; do
    {CTR} snapshots ls | awk -v root="$1" '
        {{ parent[$1] = $2 }}
        END {{
            for (key in parent) {{
                height = 0
                for (below = key; below in parent && below != root; below = parent[below]) height++
                if (below == root) print height, key
            }}
        }}' | sort -rn | while read -r height key; do
        case $key in
            sha256:*) ;;
            *) {CTR} tasks delete --force "$key"; {CTR} containers rm "$key" ;;
        esac
        {CTR} snapshots rm "$key"
    done >/dev/null 2>&1
    left=$((left - 1))
done
[ "$left" -gt 0 ] || {{ echo "containers that are started again and again use $1" >&2; exit 1; }}
"""


def list_damaged_images(logs: str = _LOGS, layers: str = LAYERS) -> Query[tuple[DamagedImage, ...]]:
    """Query the images whose containers report damage and whose unpacked files differ from the layers."""
    script = sh("damaged images", _DAMAGED, logs, layers, _COMPLAINTS)
    return Query(script, parse_damaged_images, if_absent=((),), absent_statuses=NO_CONTAINERD, deadline=300.0)


def parse_damaged_images(out: bytes) -> tuple[DamagedImage, ...]:
    """Parse lines of image, snapshot and file; those of an image begin with its uppermost layer."""
    rows = [line.split(" ", 2) for line in out.decode(errors="replace").splitlines()]
    images = dict.fromkeys(row[0] for row in rows)
    return tuple(
        DamagedImage(image, snapshots[-1], tuple(file.removeprefix("./") for file in files))
        for image in images
        for _, snapshots, files in [zip(*(row for row in rows if row[0] == image), strict=True)]
    )


def remove_snapshot(key: str) -> Command:
    """Remove an unpacked layer, the layers on it, and the containers that use them."""
    return Command(sh("remove snapshot", _REMOVE_SNAPSHOT, key), done_statuses=(ABSENT_STATUS,))
