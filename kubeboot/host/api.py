"""The reads (HostView) and writes (HostTarget) that kubeboot does on a machine.

Reads are typed, and no method takes a command line: whoever holds a HostView cannot change anything, and mypy
checks it. What does not exist is None or empty, never an error. A command that fails for another reason
raises CommandFailed. A read that stays too slow raises errors.TimedOut, and a machine that does not answer
raises errors.Unreachable, both only after the read was repeated (host.repeats).
"""

from __future__ import annotations

import socket
from collections.abc import Iterable, Mapping
from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import Protocol

from kubeboot.base import errors
from kubeboot.host.distributions import PackageManager
from kubeboot.host.model import (
    BpfFilter,
    Chain,
    Container,
    DamagedImage,
    DeviceRoute,
    EtcdRestore,
    Facts,
    FileSystemSpace,
    Image,
    IptablesTable,
    Link,
    Listener,
    LostData,
    Mount,
    PackagedFile,
    PackageUpdates,
    Process,
    RoutingRule,
    Rule,
    RuntimeStatus,
    StandaloneContainer,
    Stat,
    Unit,
)
from kubeboot.host.pod_packets import PodProbe, PodReplies

PRIORITY: ContextVar[float] = ContextVar("urgency", default=float("inf"))
"""Seconds of work that wait for this thread's commands. When channels are scarce, the highest value goes
first, and a thread without a value precedes all others."""


class HostView(Protocol):
    """Read-only access: everything that a check, a dry run or a diagnosis may do on a machine."""

    @property
    def name(self) -> str: ...
    def facts(self) -> Facts: ...
    def read(self, path: str) -> bytes | None: ...
    def read_end(self, path: str, max_bytes: int) -> bytes | None:
        """Return the last bytes of a file that may be large, such as a log."""
        ...

    def read_part(self, path: str, offset: int, max_bytes: int) -> bytes | None:
        """Bytes from the middle of a file that may be large, such as a database."""
        ...

    def stat(self, path: str) -> Stat | None: ...
    def stats(self, paths: tuple[str, ...]) -> Mapping[str, Stat | None]:
        """`stat` of several paths."""
        ...

    def listdir(self, path: str) -> tuple[str, ...]: ...
    def sha256(self, path: str) -> str | None: ...
    def mislabelled(self, paths: tuple[str, ...]) -> tuple[str, ...]:
        """Return the existing paths whose SELinux label differs from the policy."""
        ...

    def unit(self, name: str) -> Unit: ...
    def sysctl(self, key: str) -> str | None: ...
    def has_module(self, name: str) -> bool: ...
    def mounts(self) -> tuple[Mount, ...]: ...
    def links(self) -> tuple[Link, ...]: ...
    def listeners(self) -> tuple[Listener, ...]: ...
    def processes(self) -> tuple[Process, ...]: ...
    def nft_tables(self) -> tuple[tuple[str, str], ...]: ...
    def cri_socket(self) -> str:
        """Return the endpoint of the machine's external runtime; empty with kubeboot's containerd."""
        ...

    def runtime_status(self, endpoint: str) -> RuntimeStatus:
        """Return the status of the external runtime at this endpoint."""
        ...

    def images(self, endpoint: str = "") -> tuple[Image, ...]:
        """Return the images in the machine's runtime, or in the external one at this endpoint."""
        ...

    def containers(self) -> tuple[Container, ...]: ...
    def damaged_images(self) -> tuple[DamagedImage, ...]:
        """Images whose containers cannot run, because unpacked files are damaged."""
        ...

    def lost_runtime_data(self) -> tuple[LostData, ...]:
        """The missing and damaged parts of the data of a running containerd."""
        ...

    def leaked_addresses(self, directory: str) -> tuple[str, ...]:
        """Return the addresses that host-local reserves for no sandbox; none if containerd is unavailable."""
        ...

    def changed_since_start(self, pid: int, paths: tuple[str, ...]) -> tuple[str, ...]:
        """Return the paths that have changed since this process started."""
        ...

    def journal_tail(self, unit: str, lines: int = 20, seconds: float | None = None) -> str: ...
    def route_source(self, address: str) -> str | None: ...
    def device_routes(self) -> tuple[DeviceRoute, ...]: ...
    def routing_rules(self) -> tuple[RoutingRule, ...]: ...
    def bpf_filters(self, link: str) -> tuple[BpfFilter, ...]: ...
    def route_devices(self, addresses: tuple[str, ...]) -> Mapping[str, str]:
        """Return the device through which the kernel sends packets, for each address that it can reach."""
        ...

    def free_bytes(self, path: str) -> int: ...
    def space(self, path: str) -> FileSystemSpace: ...
    def active_units(self) -> frozenset[str]: ...
    def installed_versions(self) -> Mapping[str, str]:
        """Return the versions of containerd, runc and iptables, if they are installed."""
        ...

    def package_updates(self, manager: PackageManager, proxy: Mapping[str, str]) -> PackageUpdates:
        """Return the available updates. At most the package manager's cache changes."""
        ...

    def reboot_reasons(self) -> tuple[str, ...]:
        """Return why the machine needs a reboot."""
        ...

    def sshd_problem(self) -> str:
        """Return why the running SSH server could not start again; empty if it could."""
        ...

    def is_shutting_down(self) -> bool:
        """Return whether systemd is stopping the machine."""
        ...

    def has_package(self, name: str) -> bool:
        """Return whether a package of this name, or one that provides it, is installed."""
        ...

    def packaged_files(self, paths: tuple[str, ...]) -> tuple[PackagedFile, ...]:
        """Return the files that dpkg or rpm has installed at or below these paths."""
        ...

    def containerd_namespaces(self) -> tuple[str, ...]:
        """containerd's namespaces that have containers or images."""
        ...

    def neighbour_replies(self, address: str, seconds: int) -> bool | None:
        """Whether a neighbour replies to the kernel's probes, or None if that is unknown."""
        ...

    def wildcards(self, domains: tuple[str, ...]) -> Mapping[str, bool | None]:
        """Whether a random name below each domain has an address; None if no name server responds."""
        ...

    def kubelet_version(self, path: str = "") -> str:
        """The version of the running kubelet, or of the executable at `path`; empty if it is unknown."""
        ...

    def runtime_config_of(self, executable: str, config: str) -> str:
        """A configuration file as this copy of containerd reads it; empty if the copy cannot be run."""
        ...

    def runtime_config(self) -> str:
        """containerd's effective configuration as TOML; empty without containerd."""
        ...

    def nft_set(self, family: str, table: str, name: str) -> tuple[str, ...]: ...
    def nft_chains(self) -> tuple[Chain, ...]: ...
    def nft_rules(self) -> tuple[Rule, ...]:
        """Return all rules, in order. The flags of a dormant table are a rule without a chain."""
        ...

    def nft_blocking_rules(self) -> tuple[Rule, ...]:
        """Return the rules that drop or reject packets."""
        ...

    def iptables(self) -> tuple[IptablesTable, ...]:
        """The tables of iptables, whether it keeps them in nftables or in the kernel's older tables."""
        ...

    def empty_iptables(self) -> tuple[tuple[str, str], ...]:
        """The family and name of each empty table that iptables has in nftables."""
        ...

    def sync_seconds(self, path: str) -> float | None:
        """Mean seconds of a small synced write on the file system of `path`; takes about half a second.

        Return None if the file system does not support unnamed temporary files.
        """
        ...

    def dial(self, address: str, port: int, timeout: float = 5.0) -> socket.socket:
        """A TCP connection made from the machine. OSError is about the address, not about the machine."""
        ...


class HostTarget(HostView, Protocol):
    """Read and write access. Each write is atomic and idempotent: "ensure", never "toggle".

    Missing parent directories are created with mode 0755. A symbolic link at the path itself is replaced, not
    followed. A write that is killed leaves at most a temporary file, which the next run removes. An owner is
    `user:group`, in names or numbers. Removing what does not exist is no error. Where SELinux is enabled,
    what is created gets the label of the policy.
    """

    def write(self, path: str, data: bytes, mode: int = 0o644, owner: str = "root:root") -> None: ...
    def append(self, path: str, data: bytes, mode: int = 0o600) -> None: ...
    def put(self, path: str, chunks: Iterable[bytes], sha256: str, mode: int = 0o755) -> None: ...
    def mkdir(self, path: str, mode: int = 0o755) -> None: ...
    def symlink(self, path: str, target: str) -> None: ...
    def chmod(self, path: str, mode: int, owner: str = "root:root") -> None: ...
    def remove(self, path: str) -> None: ...
    def remove_tree(self, path: str) -> tuple[str, ...]:
        """Remove all but mounts, and return their points at or below `path`; their parents stay too."""
        ...

    def rename(self, path: str, to: str) -> None:
        """Rename within a file system; `to` must not exist or be an empty directory. Idempotent."""
        ...

    def copy_file(self, path: str, to: str, sha256: str, mode: int = 0o755) -> None:
        """Copy a file, if it has this SHA-256."""
        ...

    def copy_tree(self, path: str, to: str) -> None:
        """Copy a directory with modes and owners; `to` must not exist."""
        ...

    def restore_snapshot(self, snapshot: str, to: str, tool: EtcdRestore) -> None:
        """Create etcd's data directory `to`, which must not exist, from a snapshot."""
        ...

    def start_container(self, container: StandaloneContainer) -> None:
        """Start it in the background, in place of one with the same id; output is appended to its log."""
        ...

    def stop_container(self, id: str) -> None:
        """Send SIGTERM, wait for ten seconds at most, and delete the container; its log stays."""
        ...

    def remove_cgroup(self, path: str) -> None:
        """Remove a control group and those below it; none may contain a process."""
        ...

    def restore_labels(self, paths: tuple[str, ...]) -> None:
        """Give these paths the labels of SELinux's policy, but not what is below them."""
        ...

    def install_packages(
        self, manager: PackageManager, names: tuple[str, ...], proxy: Mapping[str, str]
    ) -> None:
        """Install packages non-interactively, and start none of their services."""
        ...

    def upgrade_packages(self, manager: PackageManager, proxy: Mapping[str, str]) -> None:
        """Install the available updates non-interactively, and restart no service except sshd."""
        ...

    def reboot(self) -> None:
        """Begin a reboot, if one was requested since the machine booted."""
        ...

    def daemon_reload(self) -> None: ...
    def start(self, unit: str) -> None: ...
    def restart(self, unit: str) -> None: ...
    def reload_or_restart(self, unit: str) -> None: ...
    def stop(self, unit: str) -> None: ...
    def enable(self, unit: str, *others: str, reload: bool = True) -> None: ...
    def disable(self, unit: str) -> None: ...
    def reset_failed(self, unit: str) -> None: ...
    def load_module(self, name: str) -> None: ...
    def set_sysctl(self, key: str, value: str) -> None: ...
    def import_images(self, chunks: Iterable[bytes], names: tuple[str, ...], pinned: bool = False) -> None:
        """Import an OCI image layout that contains `names`; the kubelet never deletes pinned ones."""
        ...

    def pull_image(self, endpoint: str, name: str, login: str) -> None:
        """Make an external runtime pull an image. `login` is `user:password`, or empty."""
        ...

    def load_into_docker(self, chunks: Iterable[bytes]) -> None:
        """Load an archive of images into Docker."""
        ...

    def probe_pod_network(self, probe: PodProbe) -> PodReplies:
        """Send packets from a pod's network namespace. A temporary one is gone afterwards."""
        ...

    def run_etcd_tool(self, database: str, argv: tuple[str, ...]) -> str:
        """Run etcdctl or etcdutl of the running member with this database, and return its output."""
        ...

    def remove_image(self, name: str) -> None: ...
    def pin_image(self, name: str, *, pinned: bool) -> None:
        """Set whether an image is protected from the kubelet's garbage collection."""
        ...

    def remove_container(self, id: str) -> None: ...
    def stop_sandbox(self, endpoint: str, id: str) -> None: ...
    def forget_lost_runtime_data(self) -> None:
        """Make containerd forget the layers and images whose files are gone, unless they are in use."""
        ...

    def remove_snapshot(self, key: str) -> None:
        """Remove an unpacked layer with the layers and containers on it; containerd unpacks it again."""
        ...

    def unmount(self, point: str) -> None:
        """Unmount, by force if necessary, which loses unsent writes."""
        ...

    def unmount_cleanly(self, point: str) -> None:
        """Write back and unmount. Raise if that fails or hangs, or if the file system is busy."""
        ...

    def set_mtu(self, link: str, mtu: int) -> None:
        """Set the MTU of a network interface; of a pod's veth pair, at both ends."""
        ...

    def delete_link(self, name: str) -> None: ...
    def delete_address(self, address: str, link: str) -> None: ...
    def add_routes(self, routes: tuple[DeviceRoute, ...]) -> None: ...
    def delete_routes(self, routes: tuple[DeviceRoute, ...]) -> None: ...
    def add_routing_rule(self, rule: RoutingRule) -> None: ...
    def delete_routing_rule(self, rule: RoutingRule) -> None: ...
    def replace_nft_table(self, family: str, name: str, chains: str) -> None: ...
    def delete_nft_table(self, family: str, name: str) -> None: ...
    def delete_nft_chains(self, chains: tuple[Chain, ...], jumps: tuple[Rule, ...]) -> None:
        """Delete chains with their rules, and the rules that jump to them, in one transaction."""
        ...

    def delete_bpf_filter(self, attached: BpfFilter) -> None: ...
    def delete_iptables(self, table: IptablesTable) -> None:
        """Delete the chains and rules that `table` lists, and keep the others."""
        ...

    def kill(self, pid: int, signal: int) -> None: ...
    def lock(self, path: str, holder: str) -> AbstractContextManager[None]:
        """Hold an exclusive lock for as long as this process runs, or its connection is open.

        `holder` is what others are shown ("alice@ws1 pid 812 since 14:02: kubeboot init"). Raises
        errors.Occupied with the text of the current holder.
        """
        ...

    def describe_lock_holder(self, path: str, details: str) -> None:
        """Add details to the text that others are shown about the lock's holder."""
        ...


def write_methods(target: type, view: type) -> frozenset[str]:
    """Return the names of the methods that `target` adds to `view`."""
    public = (name for name in vars(target) if not name.startswith("_"))
    return frozenset(name for name in public if name not in vars(view))


HOST_WRITES = write_methods(HostTarget, HostView) - {
    HostTarget.lock.__name__,
    HostTarget.probe_pod_network.__name__,
    HostTarget.describe_lock_holder.__name__,
}
"""The methods that change a machine. Locks and probes do not count as changes."""


class CommandFailed(errors.KubebootError):
    """A command on a machine failed for a reason that its caller does not handle."""

    reason = "KB_COMMAND"


class ConnectionLost(errors.Unreachable):
    """The connection broke, or the machine stopped responding."""

    command_sent = True
    """Whether the command may have reached the machine."""


class NotFetchedYet(BaseException):
    """A value that the next batch of commands fetches (host.ssh.batch); the read is then repeated.

    Not an Exception, so that no handler in between takes it for a failure.
    """
