"""This machine's etcd member by its static pod's manifest, which a repair moves aside for a while."""

from __future__ import annotations

import dataclasses
import json
import re

from kubeboot import render
from kubeboot.components.control_plane import static_pod
from kubeboot.engine import journal
from kubeboot.host.api import HostView
from kubeboot.kube.etcd import etcd_log
from kubeboot.kube.etcd.etcd_api import CLIENT_PORT, PEER_PORT
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.pki import addresses
from kubeboot.steps.restarts import MANIFEST_DIR

REPAIR_DIR = f"{journal.STATE_DIR}/etcd-repair"
"""Exists while a restore or a recovery is unfinished."""
PARKED_MANIFESTS = f"{REPAIR_DIR}/manifests"
NOTE_FILE = f"{REPAIR_DIR}/note.json"
FORCE_FLAG = "--force-new-cluster=true"
ETCD = "etcd"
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
        """The address of its peer URL."""
        return host_of(self.peer_url)

    def at(self, address: str) -> LocalMember:
        """The member on a machine that has this address now."""
        client_url, peer_url = (addresses.url(address, port) for port in (CLIENT_PORT, PEER_PORT))
        return dataclasses.replace(self, client_url=client_url, peer_url=peer_url)

    @property
    def database(self) -> str:
        """The file with all keys and values."""
        return f"{self.data_dir}/member/snap/db"


@dataclasses.dataclass(frozen=True)
class Note:
    """An unfinished repair: its command, its snapshot, the path of the old data, and if there was any."""

    verb: str
    source: str
    kept: str
    had_data: bool

    @property
    def kept_database(self) -> str:
        """The file with all keys and values among the old data."""
        return f"{self.kept}/snap/db"

    def encode(self) -> bytes:
        """The content of the file."""
        return json.dumps(dataclasses.asdict(self)).encode() + b"\n"


def host_of(url: str) -> str:
    """The host of a URL with a port."""
    return addresses.host_of(url.partition("://")[2])


def manifest_path(name: str) -> str:
    """The path of a static pod's manifest."""
    return f"{MANIFEST_DIR}/{name}.yaml"


def parked_path(name: str) -> str:
    """The manifest's path during a repair."""
    return f"{PARKED_MANIFESTS}/{name}.yaml"


def read_manifest(view: HostView, name: str) -> bytes | None:
    """The manifest as it was before a repair."""
    original = view.read(parked_path(name))
    return view.read(manifest_path(name)) if original is None else original


_MEMBER_FLAGS = {"name", "data-dir", "advertise-client-urls", "initial-advertise-peer-urls"}


def find_member(view: HostView) -> LocalMember | None:
    """The member; None on a machine without etcd, or with a damaged manifest."""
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


def read_member_id(view: HostView, data_dir: str) -> str:
    """The ID of the member whose data this machine has; empty without data."""
    directory = f"{data_dir}/member/wal"
    names = [name for name in view.listdir(directory) if name.endswith(".wal")]
    head = view.read_part(f"{directory}/{names[-1]}", 0, etcd_log.HEAD) if names else None
    return etcd_log.read_member_id(head or b"")


def identify(view: HostView, name: str, addresses: tuple[str, ...] = ()) -> MachineIdentity:
    """This machine as etcd knows it: by the ID in its data, if it has any, and else by its name."""
    member = find_member(view)
    member_id = read_member_id(view, member.data_dir) if member else ""
    return MachineIdentity(name, member_id, addresses=addresses)


def replace_address(manifest: bytes, former: str, current: str) -> bytes:
    """The manifest of a static pod for the machine's current address."""
    end = rb"(?![\w.:])" if ":" in former else rb"(?![\w.])"
    return re.sub(rb"(?<![\w.:])" + re.escape(former.encode()) + end, current.encode(), manifest)


def manifest_flags(data: bytes | None) -> dict[str, str]:
    """A static pod's flags by name; none without a manifest, or in a damaged one."""
    command = static_pod.read_container(data).get("command", ())
    words = (str(word).removeprefix("--").partition("=") for word in command[1:])
    return {name: value for name, _, value in words}


def with_force_flag(data: bytes) -> bytes:
    """etcd's manifest with --force-new-cluster, which removes all other members."""
    pod = render.load(data)
    pod["spec"]["containers"][0]["command"].append(FORCE_FLAG)
    return render.dump(pod).encode()


def read_note(view: HostView) -> Note | None:
    """The unfinished repair on this machine, if there is one."""
    data = view.read(NOTE_FILE)
    return Note(**json.loads(data)) if data is not None else None
