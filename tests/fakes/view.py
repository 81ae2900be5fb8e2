"""FakeView: the read-only side of an in-memory machine."""

from __future__ import annotations

import dataclasses
import hashlib
import ipaddress
import posixpath
import re
import socket
import types
from collections.abc import Callable, Mapping
from typing import Any

from kubeboot.base import errors
from kubeboot.config import cri
from kubeboot.host.api import CommandFailed
from kubeboot.host.distributions import PackageManager
from kubeboot.host.model import (
    BpfFilter,
    Chain,
    Container,
    DamagedImage,
    DeviceRoute,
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
    Stat,
    Unit,
)
from kubeboot.host.os_updates import REBOOT_REQUEST
from kubeboot.host.routes import read_routes
from kubeboot.pki.addresses import is_ip
from tests.fakes import blackholes, metadata_rules
from tests.fakes.entries import DIRS, SYSCTLS, Dir, File, below, ids
from tests.fakes.systemd import FakeSystemd, full_name


def sysctl_name(key: str) -> str:
    """Return the spelling with dots of a key that may be a path, as sysctl.d(5) defines them."""
    return key.translate(str.maketrans("./", "/.")) if "/" in key.partition(".")[0] else key


class FakeView:
    """An in-memory HostView. Its state is public, so that a test can set it up and inspect it."""

    wildcard_answers: Mapping[str, bool | None] = types.MappingProxyType({})
    """The domains below which the name servers know every name, or with None, do not respond."""

    def __init__(self, name: str = "cp-1", facts: Facts | None = None) -> None:
        self._name = name
        self.known_facts = facts or Facts(hostname=name)
        self.files: dict[str, File] = {
            "/etc/hostname": File(f"{name}\n".encode()),
            "/etc/resolv.conf": File(b"nameserver 192.0.2.53\n"),
        }
        self.dirs: dict[str, Dir] = {path: Dir() for path in DIRS}
        self.runtimes: dict[str, RuntimeStatus] = {}
        """External container runtimes, by endpoint."""
        self.symlinks: dict[str, str] = {}
        self.systemd = FakeSystemd(lambda: self.files)
        self.sysctls = dict(SYSCTLS)
        self.modules: set[str] = set()
        self.missing_modules: set[str] = set()
        self.image_table: dict[str, Image] = {}
        self.container_table: dict[str, Container] = {}
        self.damaged: list[DamagedImage] = []
        self.lost_data: tuple[LostData, ...] = ()
        self.mount_table: list[Mount] = [Mount("/dev/vda1", "/", "ext4", ("rw",))]
        self.link_table: dict[str, Link] = {
            "lo": Link("lo", "loopback", addresses=("127.0.0.1/8",)),
            "eth0": Link("eth0", "", "02:00:00:00:00:01", addresses=("192.0.2.11/24",)),
        }
        self.listener_table: list[Listener] = []
        self.process_table: dict[int, Process] = {1: Process(1, "systemd", "/init.scope")}
        self.route_table: list[DeviceRoute] = []
        self.rule_table: list[RoutingRule] = []
        self.filter_table: list[BpfFilter] = []
        self.nft_sets: dict[tuple[str, str, str], tuple[str, ...]] = {}
        self.nft: list[tuple[str, str]] = []
        self.iptables_tables: list[IptablesTable] = []
        self.journals: dict[str, list[str]] = {}
        self.ages: dict[str, float] = {}
        self.routes: dict[str, str | None] = {}
        self.free = 100 << 30
        self.size = 200 << 30
        self.free_inodes = 1_000_000
        self.tool_versions: dict[str, str] = {}
        self.packages: frozenset[str] = frozenset()
        self.outdated: tuple[str, ...] = ()
        self.packaged: dict[str, tuple[str, bytes | None]] = {}
        """The package of each path, and the content that it ships; None for a directory."""
        self.namespaces: tuple[str, ...] = ()
        self.containerd_config = ""
        self.chains: list[Chain] = []
        self.earlier_rules: list[Rule] = []
        self.refusals: list[Rule] = []
        self.sync: float | None = 0.001
        self.dialers: dict[tuple[str, int], Callable[[], socket.socket]] = {}
        self.later_changes: set[tuple[int, str]] = set()
        """Pairs of a PID and a file that has changed since that process started."""
        self.unreachable = False
        self.wrong_labels: set[str] = set()
        """Paths whose SELinux label differs from the policy."""

    def snapshot(
        self, *, ignore: tuple[str, ...] = ("/var/lib/kubeboot", "/var/log/kubeboot")
    ) -> dict[str, Any]:
        """Return everything that a run may change, as plain data. Equal snapshots mean equal machines."""

        def kept(table: dict[str, Any]) -> dict[str, Any]:
            return {key: table[key] for key in sorted(table) if not below(key, ignore)}

        units = {
            unit.name: (unit.active, unit.enabled, dict(unit.environment))
            for unit in self.systemd.units.values()
            if unit.active != "inactive" or unit.enabled
        }
        return {
            "files": kept(self.files), "dirs": kept(self.dirs), "symlinks": kept(self.symlinks),
            "units": units,
            "sysctls": dict(self.sysctls), "images": dict(self.image_table), "mounts": list(self.mount_table),
            "containers": dict(self.container_table), "links": dict(self.link_table),
            "processes": dict(self.process_table), "modules": sorted(self.modules), "nft": sorted(self.nft),
        }  # fmt: skip

    def _reach(self) -> None:
        if self.unreachable:
            raise errors.Unreachable(f"{self._name} does not answer", host=self._name)

    def _real(self, path: str, last: bool = True) -> str:
        """Return the path with symlinks resolved. With `last`, resolve its last component too."""
        done = ""
        parts = [part for part in posixpath.normpath(path).split("/") if part]
        for _ in range(400):
            if not parts:
                return done or "/"
            here = f"{done}/{parts.pop(0)}"
            target = self.symlinks.get(here) if parts or last else None
            if target is None:
                done = here
            else:
                whole = posixpath.normpath(posixpath.join(done or "/", target))
                parts = [p for p in whole.split("/") if p] + parts
                done = ""
        raise CommandFailed(f"too many levels of symbolic links: {path}", host=self._name)

    @property
    def name(self) -> str:
        return self._name

    def facts(self) -> Facts:
        self._reach()
        recorded = self.cri_socket()
        return dataclasses.replace(self.known_facts, cri_socket=recorded) if recorded else self.known_facts

    def cri_socket(self) -> str:
        return self.files[cri.RECORD].data.decode().strip() if cri.RECORD in self.files else ""

    def runtime_status(self, endpoint: str) -> RuntimeStatus:
        self._reach()
        return self.runtimes.get(endpoint, RuntimeStatus(problem="the socket accepts no connections"))

    def read(self, path: str) -> bytes | None:
        self._reach()
        file = self.files.get(self._real(path))
        if file is None and path in blackholes.TABLES:
            return blackholes.read(self.systemd, path)
        return file.data if file else None

    def read_end(self, path: str, max_bytes: int) -> bytes | None:
        data = self.read(path)
        return None if data is None else data[-max_bytes:]

    def read_part(self, path: str, offset: int, max_bytes: int) -> bytes | None:
        data = self.read(path)
        return None if data is None else data[offset : offset + max_bytes]

    def stat(self, path: str) -> Stat | None:
        self._reach()
        real = self._real(path, last=False)
        if real in self.symlinks:
            return Stat("link", 0o777, 0, 0, len(self.symlinks[real]), self.symlinks[real])
        if real in self.dirs:
            return Stat("dir", self.dirs[real].mode, *ids(self.dirs[real].owner), size=4096)
        if real in self.files:
            file = self.files[real]
            return Stat("file", file.mode, *ids(file.owner), size=len(file.data))
        return None

    def stats(self, paths: tuple[str, ...]) -> dict[str, Stat | None]:
        return {path: self.stat(path) for path in paths}

    def listdir(self, path: str) -> tuple[str, ...]:
        self._reach()
        start = re.escape(self._real(path).rstrip("/") + "/")
        names = (*self.files, *self.dirs, *self.symlinks)  # copied at once: other threads add entries
        inside = re.findall(f"\0{start}([^/\0]+)(?=\0)", "\0".join(("", *names, "")))
        return tuple(sorted(set(inside)))

    def sha256(self, path: str) -> str | None:
        data = self.read(path)
        return None if data is None else hashlib.sha256(data).hexdigest()

    def mislabelled(self, paths: tuple[str, ...]) -> tuple[str, ...]:
        self._reach()
        return tuple(path for path in paths if path in self.wrong_labels)

    def unit(self, name: str) -> Unit:
        self._reach()
        return self.systemd.show(name)

    def sysctl(self, key: str) -> str | None:
        self._reach()
        return self.sysctls.get(sysctl_name(key))

    def has_module(self, name: str) -> bool:
        self._reach()
        return name.replace("-", "_") in self.modules

    def mounts(self) -> tuple[Mount, ...]:
        self._reach()
        return tuple(self.mount_table)

    def links(self) -> tuple[Link, ...]:
        self._reach()
        return tuple(self.link_table.values())

    def listeners(self) -> tuple[Listener, ...]:
        self._reach()
        return tuple(self.listener_table)

    def processes(self) -> tuple[Process, ...]:
        self._reach()
        return tuple(self.process_table.values())

    def device_routes(self) -> tuple[DeviceRoute, ...]:
        self._reach()
        return tuple(self.route_table)

    def bpf_filters(self, link: str) -> tuple[BpfFilter, ...]:
        self._reach()
        return tuple(each for each in self.filter_table if each.link == link)

    def routing_rules(self) -> tuple[RoutingRule, ...]:
        self._reach()
        return (*self.rule_table, *metadata_rules.read(self.systemd, self.files))

    def nft_tables(self) -> tuple[tuple[str, str], ...]:
        self._reach()
        return tuple(self.nft)

    def images(self, endpoint: str = "") -> tuple[Image, ...]:
        self._reach()
        return tuple(self.image_table.values())

    def containers(self) -> tuple[Container, ...]:
        self._reach()
        return tuple(self.container_table.values())

    def damaged_images(self) -> tuple[DamagedImage, ...]:
        self._reach()
        return tuple(self.damaged)

    def lost_runtime_data(self) -> tuple[LostData, ...]:
        self._reach()
        return self.lost_data

    def leaked_addresses(self, directory: str) -> tuple[str, ...]:
        owners = {name: self.read(f"{directory}/{name}") or b"" for name in self.listdir(directory)}
        known = {id.encode() for id in self.container_table}
        return tuple(name for name, text in owners.items() if is_ip(name) and not known & set(text.split()))

    def changed_since_start(self, pid: int, paths: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(path for path in paths if (pid, path) in self.later_changes)

    def journal_tail(self, unit: str, lines: int = 20, seconds: float | None = None) -> str:
        self._reach()
        said = self.journals.get(full_name(unit), [])
        return "\n".join([line for line in said if self.ages.get(line, 0.0) <= (seconds or 1e9)][-lines:])

    def route_source(self, address: str) -> str | None:
        self._reach()
        return self.routes.get(address, self.known_facts.default_source or "192.0.2.11")

    def route_devices(self, addresses: tuple[str, ...]) -> Mapping[str, str]:
        """The longest prefix wins, and a blackhole route has the lowest priority."""
        table = sorted(read_routes(self), key=lambda route: (route.destination.prefixlen, route.device))
        chosen = {a: r.device for a in addresses for r in table if ipaddress.ip_address(a) in r.destination}
        return {address: device for address, device in chosen.items() if device}

    def free_bytes(self, path: str) -> int:
        self._reach()
        return self.free

    def space(self, path: str) -> FileSystemSpace:
        self._reach()
        return FileSystemSpace(self.size, self.free, 1_000_000, self.free_inodes)

    def active_units(self) -> frozenset[str]:
        self._reach()
        return frozenset(u.name for u in self.systemd.units.values() if u.active in ("active", "activating"))

    def installed_versions(self) -> dict[str, str]:
        self._reach()
        return dict(self.tool_versions)

    def reboot_reasons(self) -> tuple[str, ...]:
        return tuple((self.read(REBOOT_REQUEST) or b"").decode().splitlines())

    def sshd_problem(self) -> str:
        self._reach()
        return ""

    def is_shutting_down(self) -> bool:
        self._reach()
        return False

    def package_updates(self, manager: PackageManager, proxy: Mapping[str, str]) -> PackageUpdates:
        self._reach()
        return PackageUpdates(self.outdated)

    def has_package(self, name: str) -> bool:
        self._reach()
        return name in self.packages

    def packaged_files(self, paths: tuple[str, ...]) -> tuple[PackagedFile, ...]:
        self._reach()
        return tuple(
            PackagedFile(path, package, self.read(path) != data)
            for path, (package, data) in self.packaged.items()
            if below(path, paths)
        )

    def containerd_namespaces(self) -> tuple[str, ...]:
        self._reach()
        return self.namespaces

    def callers(self, address: str, ports: tuple[int, ...], seconds: float) -> tuple[str, ...]:
        return ()

    def neighbour_replies(self, address: str, seconds: int) -> bool | None:
        return any(host == address for host, _ in self.dialers)

    def wildcards(self, domains: tuple[str, ...]) -> Mapping[str, bool | None]:
        self._reach()
        return {domain: self.wildcard_answers.get(domain, False) for domain in domains}

    def kubelet_version(self, path: str = "") -> str:
        if not path and self.unit("kubelet.service").active != "active":
            return ""
        found = re.search(rb"v\d+\.\d+\.\d+", self.read(path or "/usr/local/bin/kubelet") or b"")
        return found[0].decode() if found else ""

    def runtime_config_of(self, executable: str, config: str) -> str:
        return self.runtime_config()

    def runtime_config(self) -> str:
        self._reach()
        return self.containerd_config

    def nft_set(self, family: str, table: str, name: str) -> tuple[str, ...]:
        return self.nft_sets.get((family, table, name), ())

    def nft_chains(self) -> tuple[Chain, ...]:
        self._reach()
        return tuple(self.chains)

    def nft_rules(self) -> tuple[Rule, ...]:
        self._reach()
        return (*self.earlier_rules, *self.refusals)

    def nft_blocking_rules(self) -> tuple[Rule, ...]:
        self._reach()
        return tuple(self.refusals)

    def iptables(self) -> tuple[IptablesTable, ...]:
        self._reach()
        return tuple(self.iptables_tables)

    def empty_iptables(self) -> tuple[tuple[str, str], ...]:
        families = {"iptables-nft": "ip", "ip6tables-nft": "ip6"}
        empty = {(families.get(t.tool), t.name) for t in self.iptables() if not t.chains and not t.rules}
        return tuple(table for table in self.nft if table in empty)

    def sync_seconds(self, path: str) -> float | None:
        self._reach()
        return self.sync

    def dial(self, address: str, port: int, timeout: float = 5.0) -> socket.socket:
        self._reach()
        if (address, port) not in self.dialers:
            raise ConnectionRefusedError(111, f"Connection refused: {address}:{port}")
        return self.dialers[address, port]()
