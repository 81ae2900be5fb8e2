"""The operations that are the same on local and remote machines, because they run a command."""

from __future__ import annotations

import abc
import dataclasses
import threading
from collections.abc import Hashable, Iterable, Mapping
from typing import TypeVar

from kubeboot.base import errors, malformed, read_only, unknown
from kubeboot.config import cri
from kubeboot.host import (
    bpf_filters,
    commands,
    containerd,
    containerd_data,
    iptables,
    kubelet,
    name_lookups,
    neighbours,
    os_updates,
    packages,
    parse,
    pod_probe,
    proc,
    repeats,
    routing,
    scripts,
    selinux,
    sshd,
)
from kubeboot.host.api import CommandFailed
from kubeboot.host.command import Command, Query, Result, Runner, require_answer
from kubeboot.host.cri import commands as cri_commands
from kubeboot.host.cri import logs
from kubeboot.host.cri.client import Client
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
    LostData,
    Mount,
    PackagedFile,
    PackageUpdates,
    Process,
    RoutingRule,
    Rule,
    RuntimeStatus,
    StandaloneContainer,
    Unit,
)
from kubeboot.host.pod_packets import PodProbe, PodReplies

T = TypeVar("T")


class CommandView(abc.ABC):
    """The reads that need a command. Has no method that changes anything."""

    def __init__(self, name: str, runner: Runner) -> None:
        self._name = name
        self._runner = runner
        self._identity: Hashable = name
        """Equal for all views of one machine."""
        self._changing_unit_files = threading.Lock()

    @property
    def name(self) -> str:
        """The machine's name in the plan."""
        return self._name

    def sysctl(self, key: str) -> str | None:
        """Return a kernel setting, with runs of whitespace replaced by single spaces."""
        data = self.read(proc.sysctl_path(key))
        return None if data is None else " ".join(data.decode(errors="replace").split())

    def mounts(self) -> tuple[Mount, ...]:
        """Return the mount table."""
        data = self.read("/proc/self/mounts") or b""
        with malformed.interpreting("/proc/self/mounts", host=self.name):
            return parse.mounts(data)

    def _query(self, query: Query[T]) -> T:
        if query.stdin:
            return self._measure(query)
        result = read_only.once((self._identity, query.argv), lambda: self._run_query(query))
        return query.parse_result(result, self._name)

    def _measure(self, query: Query[T]) -> T:
        """Run a query whose result is never shared with another caller."""
        return query.parse_result(self._run_query(query), self._name)

    def _run_query(self, query: Query[T]) -> Result:
        def run() -> Result:
            result = self._runner(query.argv, (query.stdin,), query.deadline)
            return require_answer(query.argv, result, self._name)

        if query.is_change:
            return repeats.write(self._identity, run, is_repeatable=False)
        return repeats.read(self._identity, run)

    def unit(self, name: str) -> Unit:
        """Return a systemd unit, and the environment of its main process.

        Recent versions of systemd report every unit as stale from the moment when any unit is enabled or
        disabled until the next reload. So a stale unit is read again when no such change is in progress.
        """
        unit = self._read_unit(name)
        if not unit.stale:
            return unit
        with self._changing_unit_files:
            return self._read_unit(name)

    @abc.abstractmethod
    def _read_unit(self, name: str) -> Unit: ...

    def facts(self) -> Facts:
        """Return all facts that a plan may depend on, in one round trip."""
        return self._query(commands.probe())

    def mislabelled(self, paths: tuple[str, ...]) -> tuple[str, ...]:
        """Return the paths whose SELinux label differs from the policy."""
        return self._query(selinux.find_mislabelled(paths))

    def links(self) -> tuple[Link, ...]:
        """Network interfaces."""
        return self._query(commands.links())

    def nft_tables(self) -> tuple[tuple[str, str], ...]:
        """nftables' tables as (family, name)."""
        return self._query(commands.nft_tables())

    @abc.abstractmethod
    def read(self, path: str) -> bytes | None:
        """Return a file's bytes."""

    @abc.abstractmethod
    def processes(self) -> tuple[Process, ...]:
        """Running processes."""

    def cri_socket(self) -> str:
        """Return the recorded endpoint of the machine's external runtime."""
        return (self.read(cri.RECORD) or b"").decode(errors="replace").strip()

    def _external_runtime(self, endpoint: str = "") -> Client | None:
        endpoint = endpoint or self.cri_socket()
        return Client(endpoint, self._query) if endpoint else None

    def runtime_status(self, endpoint: str) -> RuntimeStatus:
        """Return the status of the external runtime at this endpoint."""
        return Client(endpoint, self._query).status()

    def images(self, endpoint: str = "") -> tuple[Image, ...]:
        """Images in the runtime. kubeboot's containerd is asked first, which usually saves a round trip."""
        if not endpoint and (images := self._query(containerd.list_images())):
            return images
        runtime = self._external_runtime(endpoint)
        return runtime.images() if runtime else ()

    def containers(self) -> tuple[Container, ...]:
        """Return the containers of Kubernetes in the runtime."""
        if containers := self._query(containerd.list_containers()):
            return containers
        runtime = self._external_runtime()
        return runtime.containers(self.processes()) if runtime else ()

    def damaged_images(self) -> tuple[DamagedImage, ...]:
        """Images whose containers cannot run, because unpacked files are damaged."""
        return self._query(containerd.list_damaged_images())

    def lost_runtime_data(self) -> tuple[LostData, ...]:
        """The missing and damaged parts of the data of a running containerd."""
        return self._query(containerd_data.list_lost())

    def leaked_addresses(self, directory: str) -> tuple[str, ...]:
        """Return the addresses that host-local reserves for no sandbox; none if containerd is unavailable."""
        return self._query(containerd.list_leaked_addresses(directory))

    def changed_since_start(self, pid: int, paths: tuple[str, ...]) -> tuple[str, ...]:
        """Return the paths that have changed since this process started."""
        return self._query(commands.changed_since_start(pid, paths))

    def journal_tail(self, unit: str, lines: int = 20, seconds: float | None = None) -> str:
        """Return the last lines of a unit's log, not older than `seconds`."""
        return self._query(commands.journal_tail(unit, lines, seconds))

    def route_source(self, address: str) -> str | None:
        """Return the source address for packets to `address`; None without a route."""
        return self._query(commands.route_source(address))

    def device_routes(self) -> tuple[DeviceRoute, ...]:
        """Return the routes of all tables, except default routes and those that the kernel has added."""
        return self._query(routing.routes())

    def bpf_filters(self, link: str) -> tuple[BpfFilter, ...]:
        """Return the BPF programs that are tc filters of an interface."""
        queries = (bpf_filters.filters(link, direction) for direction in bpf_filters.DIRECTIONS)
        return tuple(each for query in queries for each in self._query(query))

    def routing_rules(self) -> tuple[RoutingRule, ...]:
        """Return the policy routing rules of both IP families."""
        return (*self._query(routing.rules(4)), *self._query(routing.rules(6)))

    def route_devices(self, addresses: tuple[str, ...]) -> Mapping[str, str]:
        """Return the device through which the kernel sends packets, for each address that it can reach."""
        return self._query(commands.route_devices(addresses))

    def space(self, path: str) -> FileSystemSpace:
        """Return the size and free space of the file system of `path`, which need not exist yet."""
        return self._query(commands.space(path))

    def active_units(self) -> frozenset[str]:
        """Return the names of the active systemd units."""
        return self._query(commands.active_units())

    def installed_versions(self) -> Mapping[str, str]:
        """Return the versions of containerd, runc and iptables, if they are installed."""
        return self._query(commands.installed_versions())

    def package_updates(self, manager: PackageManager, proxy: Mapping[str, str]) -> PackageUpdates:
        """Return the available updates. At most the package manager's cache changes."""
        return self._query(os_updates.list_updates(manager, proxy))

    def reboot_reasons(self) -> tuple[str, ...]:
        """Return why the machine needs a reboot."""
        return self._query(os_updates.reboot_reasons())

    def sshd_problem(self) -> str:
        """Return why the running SSH server could not start again; empty if it could."""
        return self._query(sshd.find_problem())

    def is_shutting_down(self) -> bool:
        """Return whether systemd is stopping the machine."""
        return self._query(os_updates.is_shutting_down())

    def has_package(self, name: str) -> bool:
        """Return whether a package of this name, or one that provides it, is installed."""
        return self._query(packages.is_installed(name))

    def packaged_files(self, paths: tuple[str, ...]) -> tuple[PackagedFile, ...]:
        """Return the files that dpkg or rpm has installed at or below these paths."""
        return self._query(packages.list_files(paths))

    def containerd_namespaces(self) -> tuple[str, ...]:
        """containerd's namespaces that have containers or images."""
        return self._query(containerd.list_namespaces())

    def neighbour_replies(self, address: str, seconds: int) -> bool | None:
        """Whether a neighbour replies to the kernel's probes, or None if that is unknown."""
        return self._query(neighbours.replies(address, seconds))

    def wildcards(self, domains: tuple[str, ...]) -> Mapping[str, bool | None]:
        """Whether a random name below each domain has an address; None if no name server responds."""
        return self._query(name_lookups.wildcards(domains))

    def kubelet_version(self, path: str = "") -> str:
        """The version of the running kubelet, or of the executable at `path`; empty if it is unknown."""
        return self._query(kubelet.version(path))

    def runtime_config_of(self, executable: str, config: str) -> str:
        """Return a configuration file as this copy of containerd reads it."""
        return self._query(containerd.dump_config_of(executable, config))

    def runtime_config(self) -> str:
        """containerd's effective configuration."""
        return self._query(containerd.dump_config())

    def nft_set(self, family: str, table: str, name: str) -> tuple[str, ...]:
        """Return the elements of a set of nftables; none if it does not exist."""
        return self._query(commands.nft_set(family, table, name))

    def nft_chains(self) -> tuple[Chain, ...]:
        """nftables' chains."""
        return self._query(commands.nft_chains())

    def nft_rules(self) -> tuple[Rule, ...]:
        """Return all rules of nftables."""
        return self._query(commands.nft_rules())

    def nft_blocking_rules(self) -> tuple[Rule, ...]:
        """nftables' rules that drop or reject."""
        return self._query(commands.nft_blocking_rules())

    def iptables(self) -> tuple[IptablesTable, ...]:
        """Return the tables of iptables."""
        return self._query(iptables.tables())

    def empty_iptables(self) -> tuple[tuple[str, str], ...]:
        """Return the family and name of each empty table that iptables has in nftables."""
        return self._query(iptables.empty_tables())

    def sync_seconds(self, path: str) -> float | None:
        """Return mean seconds of a small synced write."""
        return self._measure(commands.sync_seconds(path))

    def has_module(self, name: str) -> bool:
        """Return whether the kernel module is loaded or built in."""
        raise NotImplementedError


class CommandTarget(CommandView):
    """Adds the writes that need a command."""

    def _execute(self, command: Command, chunks: Iterable[bytes] = ()) -> None:
        command.verify(self._runner(command.argv, chunks, command.deadline), self._name)

    def restore_labels(self, paths: tuple[str, ...]) -> None:
        """Give these paths the labels of SELinux's policy."""
        self._execute(selinux.restore_labels(paths))

    def install_packages(
        self, manager: PackageManager, names: tuple[str, ...], proxy: Mapping[str, str]
    ) -> None:
        """Refresh the package lists and install packages; waits for another program's lock."""
        self._execute(packages.install(manager, names), (packages.proxy_input(proxy),))

    def upgrade_packages(self, manager: PackageManager, proxy: Mapping[str, str]) -> None:
        """Install the available updates non-interactively, and restart no service except sshd."""
        self._execute(os_updates.upgrade(manager), (packages.proxy_input(proxy),))

    def reboot(self) -> None:
        """Begin a reboot, if one was requested since the machine booted."""
        self._execute(os_updates.reboot())

    def daemon_reload(self) -> None:
        """Make systemd read its unit files again."""
        self._execute(commands.daemon_reload())

    def start(self, unit: str) -> None:
        """Start a unit and wait until systemd reports it as started."""
        self._execute(commands.start(unit))

    def restart(self, unit: str) -> None:
        """Stop and start a unit."""
        self._execute(commands.restart(unit))

    def reload_or_restart(self, unit: str) -> None:
        """Reload a unit if it is active and supports that, and otherwise restart it."""
        self._execute(commands.reload_or_restart(unit))

    def stop(self, unit: str) -> None:
        """Stop a unit."""
        self._execute(commands.stop(unit))

    def enable(self, unit: str, *others: str, reload: bool = True) -> None:
        """Start the units at boot. Without `reload`, systemd is reloaded only if it then asks for that."""
        with self._changing_unit_files:
            self._execute(commands.enable(unit, *others, reload=reload))
            if not reload and self._read_unit(unit).stale:
                self.daemon_reload()

    def disable(self, unit: str) -> None:
        """Do not start the unit at boot."""
        with self._changing_unit_files:
            self._execute(commands.disable(unit))

    def reset_failed(self, unit: str) -> None:
        """Clear the unit's failed state."""
        self._execute(commands.reset_failed(unit))

    def load_module(self, name: str) -> None:
        """Load a kernel module, unless it is loaded or built in."""
        if not self.has_module(name):
            self._execute(commands.load_module(name))

    def import_images(self, chunks: Iterable[bytes], names: tuple[str, ...], pinned: bool = False) -> None:
        """Stream an OCI image layout into containerd."""
        self._execute(containerd.import_images(pinned), chunks)

    def pull_image(self, endpoint: str, name: str, login: str) -> None:
        """Make an external runtime pull an image."""
        Client(endpoint, self._query).pull_image(name, login)

    def load_into_docker(self, chunks: Iterable[bytes]) -> None:
        """Stream an archive of images into Docker."""
        self._execute(cri_commands.load_into_docker(), chunks)

    def probe_pod_network(self, probe: PodProbe) -> PodReplies:
        """Send packets from a pod's network namespace. A temporary one is gone afterwards."""
        return self._measure(pod_probe.send(probe))

    def run_etcd_tool(self, database: str, argv: tuple[str, ...]) -> str:
        """Run a program of the running etcd member, and return its output."""
        return self._query(cri_commands.run_etcd_tool(database, argv))

    def remove_image(self, name: str) -> None:
        """Remove an image from containerd."""
        self._execute(containerd.remove_image(name))

    def pin_image(self, name: str, *, pinned: bool) -> None:
        """Set or remove the mark that protects an image from the kubelet."""
        self._execute(containerd.pin_image(name, pinned=pinned))

    def remove_container(self, id: str) -> None:
        """Kill a container's processes and delete it."""
        if runtime := self._external_runtime():
            runtime.remove(id)
            return
        self._execute(containerd.remove_task(id))
        self._execute(containerd.remove_container(id))

    def stop_sandbox(self, endpoint: str, id: str) -> None:
        """Stop a pod's sandbox in an external runtime, so that the kubelet creates a new one."""
        Client(endpoint, self._query).stop_sandbox(id)

    def forget_lost_runtime_data(self) -> None:
        """Make containerd forget the layers and images whose files are gone, unless they are in use."""
        self._execute(containerd_data.forget_lost())

    def remove_snapshot(self, key: str) -> None:
        """Remove an unpacked layer with the layers and containers on it."""
        self._execute(containerd.remove_snapshot(key))

    def rename(self, path: str, to: str) -> None:
        """Rename within a file system, durably."""
        self._execute(scripts.rename(path, to))

    def copy_file(self, path: str, to: str, sha256: str, mode: int = 0o755) -> None:
        """Copy a file, durably; it is not read for its SHA-256 if that was noted."""
        self._execute(scripts.copy_file(path, to, sha256, mode))

    def copy_tree(self, path: str, to: str) -> None:
        """Copy a directory, durably; blocks are shared where the file system supports it."""
        self._execute(scripts.copy_tree(path, to))

    def restore_snapshot(self, snapshot: str, to: str, tool: EtcdRestore) -> None:
        """Create etcd's data directory from a snapshot, after removing what an earlier attempt left."""
        if runtime := self._external_runtime():
            self._run_to_end(runtime, containerd.restore_container(snapshot, to, tool))
            return
        self.remove_container(containerd.ETCDUTL)
        self._execute(containerd.restore_snapshot(snapshot, to, tool))

    def _run_to_end(self, runtime: Client, container: StandaloneContainer) -> None:
        with runtime.run_to_end(container) as exit_code:
            lines = (self.read(container.log) or b"").decode(errors="replace").splitlines()
        self._execute(scripts.remove(container.log))
        output = "\n".join(logs.parse_line(line)[1] for line in lines)
        Command(container.command).verify(Result(exit_code, b"", output.encode()), self._name)

    def start_container(self, container: StandaloneContainer) -> None:
        """Start a container, replacing one with the same id."""
        self.remove_container(container.id)
        self._execute(containerd.start_container(container))

    def stop_container(self, id: str) -> None:
        """Send SIGTERM to a container's main process, then delete the container."""
        self._execute(containerd.stop_task(id))
        self.remove_container(id)

    def unmount(self, point: str) -> None:
        """Unmount; lazily if it is busy, and by force if that hangs or fails, as when its server is gone."""
        plain = commands.unmount(point, lazily=False)

        def attempt() -> None:
            result = self._runner(plain.argv, (), 30.0)
            if b"busy" in result.err:
                self._execute(commands.unmount(point, lazily=True))
            else:
                plain.verify(result, self._name)

        if isinstance(unknown.attempt(attempt, errors.TimedOut, CommandFailed), unknown.Unknown):
            self._execute(commands.force_unmount(point))

    def unmount_cleanly(self, point: str) -> None:
        """Write back and unmount. Raise if that fails or hangs, or if the file system is busy."""
        # umount alone removes the mount from the table before it writes back, so a later run would miss it.
        # An error here is left to umount, which succeeds if, for example, a FUSE daemon has ended.
        self._runner(commands.flush(point).argv, (), 60.0)
        self._execute(dataclasses.replace(commands.unmount(point, lazily=False), deadline=60.0))

    def set_mtu(self, link: str, mtu: int) -> None:
        """Set the MTU of a network interface; of a pod's veth pair, at both ends."""
        self._execute(commands.set_mtu(link, mtu))

    def delete_link(self, name: str) -> None:
        """Delete a network interface."""
        self._execute(commands.delete_link(name))

    def delete_address(self, address: str, link: str) -> None:
        """Delete an address (CIDR) from a network interface."""
        self._execute(commands.delete_address(address, link))

    def add_routes(self, routes: tuple[DeviceRoute, ...]) -> None:
        """Add routes, in place of any with the same destination and table."""
        self._execute(routing.change_routes(), (routing.route_changes("replace", routes),))

    def delete_routes(self, routes: tuple[DeviceRoute, ...]) -> None:
        """Delete routes."""
        self._execute(routing.change_routes(), (routing.route_changes("delete", routes),))

    def add_routing_rule(self, rule: RoutingRule) -> None:
        """Add a policy routing rule."""
        self._execute(routing.add_rule(rule))

    def delete_routing_rule(self, rule: RoutingRule) -> None:
        """Delete a policy routing rule."""
        self._execute(routing.delete_rule(rule))

    def replace_nft_table(self, family: str, name: str, chains: str) -> None:
        """Create or replace an nftables table in one transaction."""
        table = f"table {family} {name}"
        self._execute(
            commands.run_nft(), (f"add {table}\ndelete {table}\n{table} {{\n{chains}}}\n".encode(),)
        )

    def delete_nft_table(self, family: str, name: str) -> None:
        """Delete an nftables table."""
        self._execute(commands.delete_nft_table(family, name))

    def delete_nft_chains(self, chains: tuple[Chain, ...], jumps: tuple[Rule, ...]) -> None:
        """Delete chains with their rules, and the rules that jump to them, in one transaction."""
        lines = (
            *(f"delete rule {r.family} {r.table} {r.chain} handle {r.handle}\n" for r in jumps),
            *(f"flush chain {c.family} {c.table} {c.name}\n" for c in chains),
            *(f"delete chain {c.family} {c.table} {c.name}\n" for c in chains),
        )
        self._execute(dataclasses.replace(commands.run_nft(), repeatable=False), ("".join(lines).encode(),))

    def delete_bpf_filter(self, attached: BpfFilter) -> None:
        """Detach a BPF program that is a tc filter."""
        self._execute(bpf_filters.delete(attached))

    def delete_iptables(self, table: IptablesTable) -> None:
        """Delete the chains and rules that `table` lists."""
        self._execute(iptables.delete(table), (iptables.deletion(table),))
