"""Whether a machine is still in the state that a line of its log reports.

They rule out causes that are not, or no longer, the case.
"""

from __future__ import annotations

import datetime
import re

from kubeboot.config import containerd
from kubeboot.host import commands
from kubeboot.host.api import HostView
from kubeboot.host.model import Mount
from kubeboot.pki import pem, profiles

SWAPS_FILE = "/proc/swaps"
SUBNET_FILE = "/run/flannel/subnet.env"
CNI_DIR = "/etc/cni/net.d"
ETCD_DIR = "/var/lib/etcd"
MIN_FREE_BYTES = 64 << 20
"""With more free space a small write succeeds."""
SLOW_SYNC_SECONDS = 0.1
"""etcd fails when a synced write takes this long; 0.01 is recommended."""
DATA_DIRS = (ETCD_DIR, containerd.DATA_DIR, "/var/lib/kubelet", "/var/log")
_KUBELET_CERTIFICATE = "/var/lib/kubelet/pki/kubelet-client-current.pem"
_CLUSTER_FILE = re.compile(r"/(?:etc/kubernetes|usr/local/bin)/[^\s:\"']+")
_CNI_PLUGIN = re.compile(r"find plugin \W*([\w-]+)\W* in path \[(/[^\]]+)\]")
_FULL_PATH = re.compile(r"(/[^\s:\"']+): no space left")
_PORT = re.compile(r"[\d\]*]:(\d+)(?:\]|: bind|\b.*already in use)", re.IGNORECASE)
_PROGRAM = re.compile(r"(?:exec|spawning) (/[^\s:\"']+)", re.IGNORECASE)
_IMAGE = re.compile(r"(?:image|reference) \W*([\w.:/@-]+/[\w.:/@-]+)")
_MODULE = re.compile(r"Module (\S+) not found")


def has_swap(host: HostView, line: str) -> bool:
    table = host.read(SWAPS_FILE)
    return table is None or len(table.splitlines()) > 1  # the first line is a header


def has_disk_pressure(host: HostView, line: str) -> bool:
    """Below the thresholds at which the kubelet evicts pods."""
    spaces = ((host.space(path), share) for path, share in commands.EVICTION_THRESHOLDS.items())
    return any(
        commands.is_low_on_bytes(space, share) or commands.is_low_on_inodes(space) for space, share in spaces
    )


def is_containerd_down(host: HostView, line: str) -> bool:
    return has_containerd(host, line) and host.unit(containerd.UNIT).active != "active"


def has_containerd(host: HostView, line: str) -> bool:
    """Whether the runtime is kubeboot's."""
    return not host.cri_socket()


def is_kubelet_down(host: HostView, line: str) -> bool:
    return host.unit("kubelet.service").active != "active"


def lacks_subnet(host: HostView, line: str) -> bool:
    """flannel writes the file when the node has its pod subnet."""
    return host.stat(SUBNET_FILE) is None


def lacks_cni_config(host: HostView, line: str) -> bool:
    """A file that cannot be read may be a dangling link."""
    names = (name for name in host.listdir(CNI_DIR) if name.endswith((".conf", ".conflist", ".json")))
    return not any(host.read(f"{CNI_DIR}/{name}") for name in names)


def lacks_image(host: HostView, line: str) -> bool:
    """Whether an image that the line names is not on the machine; True if it names none."""
    names = _IMAGE.findall(line)
    return not names or not {*names} <= {image.name for image in host.images()}


def lacks_file(host: HostView, line: str) -> bool:
    """Whether a file of the cluster that the line names is missing; True if it names none."""
    plugins = (f"{directory}/{name}" for name, directory in _CNI_PLUGIN.findall(line))
    paths = [*_CLUSTER_FILE.findall(line), *plugins]
    return not paths or any(host.stat(path) is None for path in paths)


def is_disk_full(host: HostView, line: str) -> bool:
    """The file system of the path in the line, or else those of the cluster's data."""
    spaces = [host.space(path) for path in _FULL_PATH.findall(line) or DATA_DIRS]
    return any(space.free < MIN_FREE_BYTES or commands.is_low_on_inodes(space) for space in spaces)


def is_disk_slow(host: HostView, line: str) -> bool:
    """Measured now, because etcd warns of single slow writes on every busy machine."""
    return (host.sync_seconds(ETCD_DIR) or 0.0) > SLOW_SYNC_SECONDS


def is_port_in_use(host: HostView, line: str) -> bool:
    """Whether a process listens on a port in the line; True if it has none."""
    ports = {int(port) for port in _PORT.findall(line)}
    return not ports or any(listener.port in ports for listener in host.listeners())


def is_noexec(host: HostView, line: str) -> bool:
    """Whether the program in the line is on a file system that is mounted noexec."""
    return any("noexec" in _mount_of(host, path).options for path in _PROGRAM.findall(line))


def is_fapolicyd_active(host: HostView, line: str) -> bool:
    """fapolicyd refuses programs that are neither from a package nor trusted explicitly."""
    return host.unit("fapolicyd.service").active == "active"


def has_damaged_program(host: HostView, line: str) -> bool:
    """Whether the program in the line is an empty file, or an unpacked image has damaged files."""
    empty = (host.stat(path) for path in _PROGRAM.findall(line))
    return any(stat is not None and stat.size == 0 for stat in empty) or bool(host.damaged_images())


def lacks_module(host: HostView, line: str) -> bool:
    """modprobe also fails for modules that are built into the kernel."""
    return not all(host.has_module(name) for name in _MODULE.findall(line)) or not _MODULE.search(line)


def is_arm64(host: HostView, line: str) -> bool:
    """On amd64 every kernel has 48 bits of virtual addresses."""
    return host.facts().arch == "arm64"


def has_early_certificate(host: HostView, line: str) -> bool:
    """Whether a certificate of the machine is not valid yet, although the clock is right.

    It cannot be, if the authority is not valid yet either.
    """
    now = datetime.datetime.fromtimestamp(host.facts().clock, datetime.UTC)
    paths = (f"{profiles.PKI_DIRECTORY}/{row.file}.crt" for row in profiles.CERTIFICATES)
    leaves = (_start(host, path) for path in (*paths, _KUBELET_CERTIFICATE))
    authority = _start(host, f"{profiles.PKI_DIRECTORY}/ca.crt")
    return bool(authority and authority <= now) and any(start and now < start for start in leaves)


def _start(host: HostView, path: str) -> datetime.datetime | None:
    """Since when a certificate is valid; None if there is none."""
    try:
        return pem.certificates(host.read(path) or b"")[0].not_valid_before_utc
    except ValueError:
        return None


def _mount_of(host: HostView, path: str) -> Mount:
    """The mount that holds a path; of several at one mount point the last counts."""
    mounts = [mount for mount in host.mounts() if f"{path}/".startswith(f"{mount.point.rstrip('/')}/")]
    return max(reversed(mounts), key=lambda mount: len(mount.point), default=Mount("", "/", ""))
