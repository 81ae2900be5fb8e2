"""This machine's etcd member, read from its static pod manifest, which a repair temporarily moves aside."""

from __future__ import annotations

import dataclasses
import json
import re
from typing import Literal

from kubeboot import render
from kubeboot.components.control_plane import static_pod
from kubeboot.engine import journal
from kubeboot.host.api import HostView
from kubeboot.kube.clients import client
from kubeboot.kube.clients.http import Endpoint
from kubeboot.kube.etcd import etcd_log
from kubeboot.kube.etcd.etcd_api import CLIENT_PORT, PEER_PORT
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.paths import MANIFEST_DIR
from kubeboot.pki import addresses
from kubeboot.steps.restarts import read_api_server

REPAIR_DIR = f"{journal.STATE_DIR}/etcd-repair"
"""Exists while a restore or a recovery is unfinished."""
PARKED_MANIFESTS = f"{REPAIR_DIR}/manifests"
NOTE_FILE = f"{REPAIR_DIR}/note.json"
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

    @property
    def kept_database(self) -> str:
        """The database file of the old data."""
        return f"{self.kept}/snap/db"

    def encode(self) -> bytes:
        """Return the content of the note file."""
        return json.dumps(dataclasses.asdict(self)).encode() + b"\n"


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


def list_raft_files(view: HostView, data_dir: str, kind: Literal["wal", "snap"]) -> list[str]:
    """Return the paths of a member's write-ahead log files or raft snapshots, the oldest first."""

    def list_files(directory: str) -> list[str]:
        return sorted(f"{directory}/{name}" for name in view.listdir(directory) if name.endswith(f".{kind}"))

    found = list_files(f"{data_dir}/member/{kind}")
    flags = manifest_flags(read_manifest(view, ETCD)) if kind == "wal" and not found else {}
    return list_files(flags["wal-dir"].rstrip("/")) if flags.get("wal-dir") else found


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
    pod = render.load(data)
    pod["spec"]["containers"][0]["command"].append(FORCE_FLAG)
    return render.dump(pod).encode()


def read_note(view: HostView) -> Note | None:
    """Return the unfinished repair on this machine, if there is one."""
    data = view.read(NOTE_FILE)
    return Note(**json.loads(data)) if data is not None else None


def readiness_problem(host: HostView, address: str, path: str = "/readyz") -> str | None:
    """Return why the member with this address is not ready. Its metrics port needs no certificate."""
    metrics = f"http://{addresses.join(addresses.loopback(address), METRICS_PORT)}"
    return client.readiness_problem(Endpoint(metrics), host.dial, path)
