"""Checks whether a machine is still in the state that a log line reports.

These checks rule out known causes that do not apply, or no longer apply.
"""

from __future__ import annotations

import datetime
import re

from kubeboot.base.paths import KUBELET_CLIENT_CERTIFICATE, KUBELET_DIR, PKI_DIR
from kubeboot.config import containerd
from kubeboot.host import commands
from kubeboot.host.api import HostView
from kubeboot.host.model import find_mount
from kubeboot.pki import pem, profiles

SWAPS_FILE = "/proc/swaps"
SUBNET_FILE = "/run/flannel/subnet.env"
CNI_DIR = "/etc/cni/net.d"
ETCD_DIR = "/var/lib/etcd"
MIN_FREE_BYTES = 64 << 20
"""With more free space a small write succeeds."""
SLOW_SYNC_SECONDS = 0.1
"""etcd fails when a synced write takes this long; 0.01 is recommended."""
DATA_DIRS = (ETCD_DIR, containerd.DATA_DIR, KUBELET_DIR, "/var/log")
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
    """Return whether free space or inodes are below the kubelet's eviction thresholds."""
    spaces = ((host.space(path), share) for path, share in commands.EVICTION_THRESHOLDS.items())
    return any(
        commands.is_low_on_bytes(space, share) or commands.is_low_on_inodes(space) for space, share in spaces
    )


def is_containerd_down(host: HostView, line: str) -> bool:
    return has_containerd(host, line) and host.unit(containerd.UNIT).active != "active"


def has_containerd(host: HostView, line: str) -> bool:
    """Return whether the container runtime is the containerd that kubeboot manages."""
    return not host.cri_socket()


def is_kubelet_down(host: HostView, line: str) -> bool:
    return host.unit("kubelet.service").active != "active"


def lacks_subnet(host: HostView, line: str) -> bool:
    """flannel writes the file when the node has its pod subnet."""
    return host.read(SUBNET_FILE) is None


def lacks_cilium_agent(host: HostView, line: str) -> bool:
    """Pods also report this while a sound agent restarts."""
    return not any(process.name == "cilium-agent" for process in host.processes())


def lacks_cni_config(host: HostView, line: str) -> bool:
    """A file that cannot be read may be a dangling link."""
    names = (name for name in host.listdir(CNI_DIR) if name.endswith((".conf", ".conflist", ".json")))
    return not any(host.read(f"{CNI_DIR}/{name}") for name in names)


def lacks_image(host: HostView, line: str) -> bool:
    """Return whether an image in the line is missing on the machine, or True if the line has no image."""
    names = _IMAGE.findall(line)
    return not names or not {*names} <= {image.name for image in host.images()}


def lacks_file(host: HostView, line: str) -> bool:
    """Return whether a cluster file in the line is missing, or True if the line mentions no such file."""
    plugins = (f"{directory}/{name}" for name, directory in _CNI_PLUGIN.findall(line))
    paths = [*_CLUSTER_FILE.findall(line), *plugins]
    return not paths or any(host.stat(path) is None for path in paths)


def is_disk_full(host: HostView, line: str) -> bool:
    """Check the file system of the path in the line, or else the file systems of the cluster's data."""
    spaces = [host.space(path) for path in _FULL_PATH.findall(line) or DATA_DIRS]
    return any(space.free < MIN_FREE_BYTES or commands.is_low_on_inodes(space) for space in spaces)


def is_disk_slow(host: HostView, line: str) -> bool:
    """Measure the disk now, because etcd warns about single slow writes on every busy machine."""
    return (host.sync_seconds(ETCD_DIR) or 0.0) > SLOW_SYNC_SECONDS


def is_port_in_use(host: HostView, line: str) -> bool:
    """Return whether a process listens on a port in the line, or True if the line mentions no port."""
    ports = {int(port) for port in _PORT.findall(line)}
    return not ports or any(listener.port in ports for listener in host.listeners())


def is_noexec(host: HostView, line: str) -> bool:
    """Return whether the program in the line is on a file system that is mounted noexec."""
    mounts = (find_mount(host.mounts(), path) for path in _PROGRAM.findall(line))
    return any(mount is not None and "noexec" in mount.options for mount in mounts)


def is_fapolicyd_active(host: HostView, line: str) -> bool:
    """fapolicyd refuses programs that are neither from a package nor trusted explicitly."""
    return host.unit("fapolicyd.service").active == "active"


def has_damaged_program(host: HostView, line: str) -> bool:
    """Return whether the program in the line is an empty file, or an unpacked image has damaged files."""
    empty = (host.stat(path) for path in _PROGRAM.findall(line))
    return any(stat is not None and stat.size == 0 for stat in empty) or bool(host.damaged_images())


def lacks_module(host: HostView, line: str) -> bool:
    """modprobe also fails for modules that are built into the kernel."""
    return not all(host.has_module(name) for name in _MODULE.findall(line)) or not _MODULE.search(line)


def is_arm64(host: HostView, line: str) -> bool:
    """On amd64 every kernel has 48 bits of virtual addresses."""
    return host.facts().arch == "arm64"


def has_early_certificate(host: HostView, line: str) -> bool:
    """Return whether a certificate on the machine is not valid yet, although the clock is correct.

    If the CA is not valid yet either, the clock cannot be correct.
    """
    now = datetime.datetime.fromtimestamp(host.facts().clock, datetime.UTC)
    paths = (f"{PKI_DIR}/{row.file}.crt" for row in profiles.CERTIFICATES)
    leaves = (_start(host, path) for path in (*paths, KUBELET_CLIENT_CERTIFICATE))
    authority = _start(host, f"{PKI_DIR}/ca.crt")
    return bool(authority and authority <= now) and any(start and now < start for start in leaves)


def _start(host: HostView, path: str) -> datetime.datetime | None:
    """Return the start of a certificate's validity, or None if there is no certificate."""
    try:
        return pem.certificates(host.read(path) or b"")[0].not_valid_before_utc
    except ValueError:
        return None
