"""This machine's etcd member, read from its static pod manifest, which a repair temporarily moves aside."""

from __future__ import annotations

import dataclasses
import json
import posixpath
import re
from collections.abc import Mapping
from typing import Literal

from kubeboot.base import malformed, yaml_text
from kubeboot.base.paths import KUBERNETES_DIR, MANIFEST_DIR
from kubeboot.components.control_plane import static_pod
from kubeboot.engine import journal
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.kube.clients import client
from kubeboot.kube.clients.http import Endpoint
from kubeboot.kube.etcd import etcd_log
from kubeboot.kube.etcd.etcd_api import CLIENT_PORT, PEER_PORT
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.pki import addresses
from kubeboot.steps.restarts import read_api_server

REPAIR_DIR = f"{journal.STATE_DIR}/etcd-repair"
"""Exists while a restore or a recovery is unfinished."""
PARKED_MANIFESTS = f"{REPAIR_DIR}/manifests"
NOTE_FILE = f"{REPAIR_DIR}/note.json"
SEPARATE_LOG = f"{KUBERNETES_DIR}/etcd-data/wal-dir"
"""Two lines with the data directory and the log's, if `wal-dir` is set. It outlasts a lost manifest."""
FORCE_FLAG = "--force-new-cluster=true"
ETCD = "etcd"
METRICS_PORT = 2381
PODS = ("kube-scheduler", "kube-controller-manager", "kube-apiserver", ETCD)
"""The static pods that a repair stops, in this order; it starts them in reverse."""


@dataclasses.dataclass(frozen=True)
class LocalMember:
    """This machine's etcd member."""

    name: str
    image: str
    data_dir: str
    client_url: str
    peer_url: str
    control_plane: bool = True
    """False on a dedicated etcd machine."""

    @property
    def address(self) -> str:
        """The address in the member's peer URL."""
        return host_of(self.peer_url)

    def at(self, address: str) -> LocalMember:
        """Return a copy of the member with this address."""
        client_url, peer_url = (addresses.url(address, port) for port in (CLIENT_PORT, PEER_PORT))
        return dataclasses.replace(self, client_url=client_url, peer_url=peer_url)

    @property
    def database(self) -> str:
        """The file with all keys and values."""
        return database_path(self.data_dir)


@dataclasses.dataclass(frozen=True)
class Note:
    """An unfinished repair: its command, its snapshot, the path of the old data, and whether data existed."""

    verb: str
    source: str
    kept: str
    had_data: bool
    lacked_data: bool = False
    """The data was incomplete or outdated, so that etcd could not start with it."""

    @property
    def intermediate(self) -> str:
        """Where a recovery keeps the data of its single member while it exchanges them."""
        return f"{self.kept}.alone"

    @property
    def kept_database(self) -> str:
        """The database file of the old data."""
        return f"{self.kept}/snap/db"

    def encode(self) -> bytes:
        """Return the content of the note file."""
        fields = dataclasses.asdict(self)
        if not self.lacked_data:
            del fields["lacked_data"]
        return json.dumps(fields).encode() + b"\n"


def host_of(url: str) -> str:
    """Return the host of a URL with a port."""
    return addresses.host_of(url.partition("://")[2])


def database_path(data_dir: str) -> str:
    """Return the path of the file with all keys and values."""
    return f"{data_dir}/member/snap/db"


def manifest_path(name: str) -> str:
    """Return the path of a static pod's manifest."""
    return f"{MANIFEST_DIR}/{name}.yaml"


def parked_path(name: str) -> str:
    """Return the manifest's path during a repair."""
    return f"{PARKED_MANIFESTS}/{name}.yaml"


def read_manifest(view: HostView, name: str) -> bytes | None:
    """Return the manifest as it was before any unfinished repair or pause."""
    original = view.read(parked_path(name))
    if original is not None:
        return original
    return read_api_server(view) if name == "kube-apiserver" else view.read(manifest_path(name))


_MEMBER_FLAGS = {"name", "data-dir", "advertise-client-urls", "initial-advertise-peer-urls"}


def find_member(view: HostView) -> LocalMember | None:
    """Return the local member, or None if the etcd manifest is missing or damaged."""
    data = read_manifest(view, ETCD)
    flags = manifest_flags(data) if data else {}
    if data is None or _MEMBER_FLAGS - flags.keys():
        return None
    return LocalMember(
        name=flags["name"],
        image=str(static_pod.read_container(data)["image"]),
        data_dir=flags["data-dir"].rstrip("/"),
        client_url=flags["advertise-client-urls"].split(",")[0],
        peer_url=flags["initial-advertise-peer-urls"].split(",")[0],
        control_plane=read_manifest(view, "kube-apiserver") is not None,
    )


def default_log_directory(data_dir: str) -> str:
    """Return where etcd keeps its write-ahead log unless `wal-dir` is set."""
    return f"{data_dir.rstrip('/')}/member/wal"


def log_directory(manifest: bytes, data_dir: str) -> str:
    """Return the host directory in which the etcd of this manifest keeps its write-ahead log."""
    container = static_pod.read_container(manifest)
    variables = {each.get("name"): each.get("value") for each in container.get("env") or ()}
    path = manifest_flags(manifest).get("wal-dir") or variables.get("ETCD_WAL_DIR")
    if not path:
        return default_log_directory(data_dir)
    path = posixpath.normpath(path)
    mounts = {posixpath.normpath(each["mountPath"]): each for each in container.get("volumeMounts") or ()}
    point = max((point for point in mounts if f"{path}/".startswith(f"{point}/")), key=len, default="")
    for volume in yaml_text.load_untrusted(manifest)["spec"].get("volumes") or () if point else ():
        if volume["name"] == mounts[point]["name"] and "hostPath" in volume:
            parts = (volume["hostPath"]["path"], mounts[point].get("subPath", ""), path.removeprefix(point))
            return posixpath.normpath("/".join(parts))
    return path


def encode_separate_log(data_dir: str, log_dir: str) -> bytes:
    """Return the content of SEPARATE_LOG."""
    return f"{data_dir}\n{log_dir}\n".encode()


def read_separate_log(view: HostView) -> tuple[str, str]:
    """Return the data directory and the log's directory from SEPARATE_LOG; both are empty without it."""
    data_dir, _, log_dir = (view.read(SEPARATE_LOG) or b"").decode(errors="replace").partition("\n")
    return data_dir, log_dir.rstrip("\n")


def find_log_directory(view: HostView, data_dir: str) -> str:
    """Return the directory of this machine's write-ahead log."""
    default = default_log_directory(data_dir)
    batch_reads.prefetch(
        view,
        lambda: view.read(parked_path(ETCD)),
        lambda: view.read(manifest_path(ETCD)),
        lambda: view.listdir(default),
    )
    if (manifest := read_manifest(view, ETCD)) and static_pod.read_container(manifest):
        return log_directory(manifest, data_dir)
    return read_separate_log(view)[1] or default


def list_raft_files(view: HostView, data_dir: str, kind: Literal["wal", "snap"]) -> list[str]:
    """Return the paths of a member's write-ahead log files or raft snapshots, the oldest first."""
    directory = find_log_directory(view, data_dir) if kind == "wal" else f"{data_dir}/member/snap"
    return list_files(view, directory, kind)


def list_files(view: HostView, directory: str, kind: Literal["wal", "snap"] = "wal") -> list[str]:
    """Like `list_raft_files`, for a known directory. etcd ignores files with other names."""
    return sorted(f"{directory}/{name}" for name in view.listdir(directory) if name.endswith(f".{kind}"))


def read_ids(view: HostView, data_dir: str) -> etcd_log.Ids:
    """Return the IDs in this machine's data. They are empty if there is no data."""
    logs = list_raft_files(view, data_dir, "wal")
    head = view.read_part(logs[-1], 0, etcd_log.HEAD) if logs else None
    return etcd_log.read_ids(head or b"")


def read_member_id(view: HostView, data_dir: str) -> str:
    """Return the ID of the member whose data is on this machine, or "" if there is no data."""
    return read_ids(view, data_dir).member


def identify(view: HostView, name: str, addresses: tuple[str, ...] = ()) -> MachineIdentity:
    """Return this machine's identity in etcd: the member ID in its data, or else its name."""
    member = find_member(view)
    member_id = read_member_id(view, member.data_dir) if member else ""
    return MachineIdentity(name, member_id, addresses=addresses)


def replace_address(manifest: bytes, former: str, current: str) -> bytes:
    """Return a static pod manifest with the machine's former address replaced by the current one."""
    end = rb"(?![\w.:])" if ":" in former else rb"(?![\w.])"
    return re.sub(rb"(?<![\w.:])" + re.escape(former.encode()) + end, current.encode(), manifest)


def manifest_flags(data: bytes | None) -> dict[str, str]:
    """Return a static pod's flags by name. The result is empty if the manifest is missing or damaged."""
    command = static_pod.read_container(data).get("command", ())
    words = (str(word).removeprefix("--").partition("=") for word in command[1:])
    return {name: value for name, _, value in words}


def with_force_flag(data: bytes) -> bytes:
    """Return etcd's manifest with --force-new-cluster, which removes all other members."""
    pod = yaml_text.load(data)
    pod["spec"]["containers"][0]["command"].append(FORCE_FLAG)
    return yaml_text.dump(pod).encode()


def isolated(data: bytes, address: str) -> bytes:
    """Return etcd's manifest with ports that no other machine can reach.

    A member that returns would otherwise be told that it was removed, and exit.
    """
    pod, ports = yaml_text.load(data), {"--listen-client-urls": CLIENT_PORT, "--listen-peer-urls": PEER_PORT}
    container = pod["spec"]["containers"][0]
    local = {flag: f"{flag}={_local_url(address, port)}" for flag, port in ports.items()}
    container["command"] = [local.get(str(word).partition("=")[0], word) for word in container["command"]]
    return yaml_text.dump(pod).encode()


def has_local_clients(flags: Mapping[str, str], address: str) -> bool:
    """Return whether only this machine can reach the client port of an etcd with these flags."""
    return flags.get("listen-client-urls") == _local_url(address, CLIENT_PORT)


def _local_url(address: str, port: int) -> str:
    return addresses.url(addresses.loopback(address), port)


def read_note(view: HostView) -> Note | None:
    """Return the unfinished repair on this machine, if there is one."""
    data = view.read(NOTE_FILE)
    with malformed.interpreting(NOTE_FILE, host=view.name):
        return Note(**json.loads(data)) if data is not None else None


def readiness_problem(host: HostView, address: str, path: str = "/readyz") -> str | None:
    """Return why the member with this address is not ready. Its metrics port needs no certificate."""
    metrics = f"http://{addresses.join(addresses.loopback(address), METRICS_PORT)}"
    return client.readiness_problem(Endpoint(metrics), host.dial, path)
