"""FakeHost: an in-memory machine.

It keeps the state of a real machine (files with modes and owners, directories, links, units, sysctls,
modules, images …) and lists every write in `changes`. Tests can compare it with `snapshot()` and inject
failures.
"""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import io
import json
import posixpath
import tarfile
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping

from kubeboot.base import errors
from kubeboot.components.network import network_policies, packet_rules, policy_labels, restricted_ports
from kubeboot.host.api import CommandFailed
from kubeboot.host.distributions import PackageManager
from kubeboot.host.model import (
    BpfFilter,
    Chain,
    Container,
    DeviceRoute,
    EtcdRestore,
    Facts,
    Image,
    IptablesTable,
    Process,
    RoutingRule,
    Rule,
    StandaloneContainer,
)
from kubeboot.host.os_updates import REBOOT_REQUEST
from kubeboot.host.pod_packets import PodProbe, PodReplies
from tests.fakes.dns import answer
from tests.fakes.entries import MODULE_SYSCTLS, Change, Dir, Fault, File, below, digests_of
from tests.fakes.systemd import full_name
from tests.fakes.view import FakeView, sysctl_name


class FakeHost(FakeView):
    """An in-memory HostTarget."""

    def __init__(self, name: str = "cp-1", facts: Facts | None = None) -> None:
        super().__init__(name, facts)
        self.locks: dict[str, str] = {}
        self.said: dict[str, tuple[str, ...]] = {}
        self.on_start: dict[str, Callable[[FakeHost], None]] = {
            restricted_ports.UNIT: _restrict_ports,
            packet_rules.UNIT: _keep_labels,
        }
        self.changes: list[Change] = []
        self.faults: dict[int | str, Fault] = {}
        self.repository: dict[str, Callable[[FakeHost], None]] = {}
        """The packages that can be installed, and what each does to the machine."""
        self.stuck_mounts: set[str] = set()
        """The mount points that only force unmounts."""
        self.package_proxy: Mapping[str, str] = {}
        self._mutex = threading.RLock()

    def fail_at(self, at: int | str, error: BaseException | None = None, after: bool = False) -> None:
        """Fail at the n-th write from the beginning (1 is the first), or at every write of a subject."""
        self.faults[at] = Fault(error or CommandFailed(f"injected at {at}", host=self._name), after)

    @contextlib.contextmanager
    def _change(self, op: str, subject: str) -> Iterator[None]:
        with self._mutex:
            self._reach()
            fault = self.faults.get(len(self.changes) + 1) or self.faults.get(subject)
            if fault and not fault.after:
                raise fault.error
            yield
            self.changes.append(Change(op, subject))
            if fault:
                raise fault.error

    def _exists(self, path: str) -> bool:
        return path in self.files or path in self.dirs or path in self.symlinks

    def _parents(self, path: str) -> str:
        """Create the missing parent directories of `path`, and return its resolved path."""
        real = self._real(path, last=False)
        above = posixpath.dirname(real)
        while above not in self.dirs:
            if self._exists(above):
                raise CommandFailed(f"not a directory: {above}", host=self._name)
            self.dirs[above] = Dir()
            above = posixpath.dirname(above)
        return real

    def write(self, path: str, data: bytes, mode: int = 0o644, owner: str = "root:root") -> None:
        with self._change("write", path):
            real = self._parents(path)
            if real in self.dirs:
                raise CommandFailed(f"is a directory: {path}", host=self._name)
            self.symlinks.pop(real, None)
            self.files[real] = File(data, mode, owner)

    def append(self, path: str, data: bytes, mode: int = 0o600) -> None:
        with self._change("append", path):
            real = self._real(self._parents(path))
            old = self.files.get(real, File(b"", mode))
            self.files[real] = dataclasses.replace(old, data=old.data + data)

    def put(self, path: str, chunks: Iterable[bytes], sha256: str, mode: int = 0o755) -> None:
        data = b"".join(chunks)
        if hashlib.sha256(data).hexdigest() != sha256:
            raise CommandFailed(f"{path}: sha256 does not match", host=self._name)
        with self._change("put", path):
            real = self._parents(path)
            self.symlinks.pop(real, None)
            self.files[real] = File(data, mode)

    def mkdir(self, path: str, mode: int = 0o755) -> None:
        with self._change("mkdir", path):
            real = self._real(self._parents(path))
            if real in self.files:
                raise CommandFailed(f"not a directory: {path}", host=self._name)
            self.dirs[real] = Dir(mode, self.dirs.get(real, Dir()).owner)

    def symlink(self, path: str, target: str) -> None:
        with self._change("symlink", path):
            real = self._parents(path)
            if real in self.dirs:
                raise CommandFailed(f"is a directory: {path}", host=self._name)
            self.files.pop(real, None)
            self.symlinks[real] = target

    def chmod(self, path: str, mode: int, owner: str = "root:root") -> None:
        with self._change("chmod", path):
            real = self._real(path, last=False)
            if real in self.files:
                self.files[real] = dataclasses.replace(self.files[real], mode=mode, owner=owner)
            elif real in self.dirs:
                self.dirs[real] = Dir(mode, owner)
            else:
                raise CommandFailed(f"no such file or directory: {path}", host=self._name)

    def remove(self, path: str) -> None:
        with self._change("remove", path):
            real = self._real(path, last=False)
            if real in self.dirs and self.listdir(real):
                raise CommandFailed(f"directory not empty: {path}", host=self._name)
            for table in (self.files, self.symlinks, self.dirs):
                table.pop(real, None)

    def remove_tree(self, path: str) -> tuple[str, ...]:
        with self._change("remove_tree", path):
            real = self._real(path, last=False)
            points = [mount.point for mount in self.mount_table if below(mount.point, (real,))]
            for table in (self.files, self.symlinks, self.dirs):
                for entry in [entry for entry in table if below(entry, (real,))]:
                    if not any(below(entry, (point,)) or below(point, (entry,)) for point in points):
                        del table[entry]
            return tuple(sorted(points))

    def rename(self, path: str, to: str) -> None:
        with self._change("rename", path):
            if self._exists(path) or not self._exists(to):
                self._copy(path, to, move=True)

    def copy_file(self, path: str, to: str, sha256: str, mode: int = 0o755) -> None:
        self.put(to, (self.read(path) or b"",), sha256, mode)

    def copy_tree(self, path: str, to: str) -> None:
        with self._change("copy_tree", path):
            self._copy(path, to)

    def _copy(self, path: str, to: str, *, move: bool = False) -> None:
        if self._exists(to) or not self._exists(path):
            raise CommandFailed(f"cannot make {to} from {path}", host=self._name)
        for table in (self.files, self.symlinks, self.dirs):
            for entry in [entry for entry in table if below(entry, (path,))]:
                table[to + entry.removeprefix(path)] = table[entry]  # type: ignore[assignment]
                if move:
                    del table[entry]

    def restore_snapshot(self, snapshot: str, to: str, tool: EtcdRestore) -> None:
        with self._change("restore_snapshot", to):
            if self._exists(to):
                raise CommandFailed(f"data-dir {to} not empty or could not be read", host=self._name)
            self.dirs |= {to: Dir(0o700), f"{to}/member": Dir(0o700), f"{to}/member/snap": Dir(0o700)}
            text = f"{tool.member} {tool.peer_url} {tool.token} ".encode()
            self.files[f"{to}/member/snap/db"] = File(text + (self.read(snapshot) or b""), 0o600)

    def remove_cgroup(self, path: str) -> None:
        with self._change("remove_cgroup", path):
            for entry in [entry for entry in self.dirs if below(entry, (path,))]:
                del self.dirs[entry]

    def restore_labels(self, paths: tuple[str, ...]) -> None:
        with self._change("restore_labels", " ".join(paths)):
            self.wrong_labels -= set(paths)

    def upgrade_packages(self, manager: PackageManager, proxy: Mapping[str, str]) -> None:
        with self._change("upgrade_packages", manager.program):
            if {"kernel", "linux-image-amd64"} & set(self.outdated):
                self.files[self._parents(REBOOT_REQUEST)] = File(b"the kernel was updated\n", 0o644)
            self.outdated = ()

    def reboot(self) -> None:
        with self._change("reboot", "machine"):
            self.files.pop(REBOOT_REQUEST, None)

    def install_packages(
        self, manager: PackageManager, names: tuple[str, ...], proxy: Mapping[str, str]
    ) -> None:
        """Install all packages or none, as real package managers do."""
        with self._change("install_packages", " ".join((manager.program, *names))):
            assert manager.program in self.known_facts.commands, f"{manager.program} is not installed"
            for name in names:
                if name not in self.repository:
                    output = f"the repository lacks {name}"
                    raise CommandFailed("`install packages` failed", host=self._name, output=output)
            self.package_proxy = proxy
            for name in names:
                self.repository[name](self)
            self.packages = self.packages.union(names)

    def daemon_reload(self) -> None:
        with self._change("daemon_reload", ""):
            self.systemd.reload()

    def start(self, unit: str) -> None:
        self._start("start", unit)

    def restart(self, unit: str) -> None:
        self._start("restart", unit)

    def reload_or_restart(self, unit: str) -> None:
        self._start("restart", unit)

    def _start(self, op: str, unit: str) -> None:
        with self._change(op, full_name(unit)):
            before = self.systemd.show(unit).pid
            started = self.systemd.start(unit, again=op == "restart")
            if started.pid != before and started.name in self.on_start:
                self.on_start[started.name](self)

    def stop(self, unit: str) -> None:
        with self._change("stop", full_name(unit)):
            self.systemd.stop(unit)

    def enable(self, unit: str, *others: str, reload: bool = True) -> None:
        with self._change("enable", full_name(unit)):
            for name in (unit, *others):
                self.systemd.enable(name, reload=reload and name == unit)

    def disable(self, unit: str) -> None:
        with self._change("disable", full_name(unit)):
            self.systemd.enable(unit, enabled=False)

    def reset_failed(self, unit: str) -> None:
        with self._change("reset_failed", full_name(unit)):
            self.systemd.reset_failed(unit)

    def load_module(self, name: str) -> None:
        with self._change("load_module", name):
            if name in self.missing_modules:
                raise CommandFailed(f"modprobe: FATAL: Module {name} not found", host=self._name)
            self.modules.add(name.replace("-", "_"))
            self.sysctls = MODULE_SYSCTLS.get(name, {}) | self.sysctls

    def set_sysctl(self, key: str, value: str) -> None:
        key = sysctl_name(key)
        with self._change("set_sysctl", key):
            if key not in self.sysctls:
                raise CommandFailed(f"there is no sysctl {key}", host=self._name)
            self.sysctls[key] = " ".join(value.split())

    def import_images(self, chunks: Iterable[bytes], names: tuple[str, ...], pinned: bool = False) -> None:
        data = b"".join(chunks)
        with self._change("import_images", " ".join(names)):
            digests = digests_of(data)
            for name in names:
                digest = digests.get(name, "sha256:" + hashlib.sha256(data).hexdigest())
                self.image_table[name] = Image(name, digest, pinned)

    def pull_image(self, endpoint: str, name: str, login: str) -> None:
        with self._change("pull_image", f"{name} {login}".strip()):
            self.image_table[name] = Image(name, "")

    def load_into_docker(self, chunks: Iterable[bytes]) -> None:
        with tarfile.open(fileobj=io.BytesIO(b"".join(chunks))) as archive:
            (name,) = json.load(archive.extractfile("manifest.json") or io.BytesIO())[0]["RepoTags"]
        with self._change("load_into_docker", f"an archive of {name}"):
            self.image_table[name] = Image(name, "")

    def probe_pod_network(self, probe: PodProbe) -> PodReplies:
        """Everything replies. The data centre's machines follow the packets."""
        self._reach()
        answers = dict.fromkeys(probe.name_servers, answer("10.96.0.1"))
        return PodReplies(("10.244.0.250",), answers, probe.kubelets, ("10.244.0.251",) * probe.neighbour)

    def run_etcd_tool(self, database: str, argv: tuple[str, ...]) -> str:
        with self._change("run_etcd_tool", " ".join(argv)):
            if "save" in argv:
                self.files[argv[-1]] = File(b"a snapshot", 0o600)
        return '{"revision":1}'

    def remove_image(self, name: str) -> None:
        with self._change("remove_image", name):
            self.image_table.pop(name, None)

    def pin_image(self, name: str, *, pinned: bool) -> None:
        with self._change("pin_image", name):
            if name in self.image_table:
                self.image_table[name] = dataclasses.replace(self.image_table[name], pinned=pinned)

    def remove_container(self, id: str) -> None:
        with self._change("remove_container", id):
            self._drop(id)

    def stop_sandbox(self, endpoint: str, id: str) -> None:
        with self._change("stop_sandbox", id):
            for key, container in self.container_table.items():
                if container.pod == self.container_table[id].pod:
                    self.container_table[key] = dataclasses.replace(container, pid=0)

    def forget_lost_runtime_data(self) -> None:
        with self._change("forget_lost_runtime_data", ""):
            self.lost_data = tuple(each for each in self.lost_data if each.is_database)

    def remove_snapshot(self, key: str) -> None:
        with self._change("remove_snapshot", key):
            self.damaged = [image for image in self.damaged if image.snapshot != key]

    def start_container(self, container: StandaloneContainer) -> None:
        with self._change("start_container", container.id):
            self._drop(container.id)
            made = Container(container.id, container.image, pid=4000)
            self.container_table[container.id] = made
            name, group = container.command[0], f"/{container.id}"
            self.process_table[made.pid] = Process(made.pid, name, group, container.command)
            self.files[self._parents(container.log)] = File(b"")

    def stop_container(self, id: str) -> None:
        with self._change("end_container", id):
            self._drop(id)

    def _drop(self, id: str) -> None:
        found = self.container_table.pop(id, None)
        inside = [process.pid for process in self.processes() if process.cgroup.endswith(f"/{id}")]
        for pid in (*inside, found.pid if found else 0):
            self.process_table.pop(pid, None)

    def unmount(self, point: str) -> None:
        with self._change("unmount", point):
            self.mount_table = [mount for mount in self.mount_table if mount.point != point]

    def unmount_cleanly(self, point: str) -> None:
        if point in self.stuck_mounts:
            raise errors.TimedOut(f"`sync -f -- {point}` did not finish within 60 s", host=self._name)
        self.unmount(point)

    def set_mtu(self, link: str, mtu: int) -> None:
        with self._change("set_mtu", link):
            self.link_table[link] = dataclasses.replace(self.link_table[link], mtu=mtu)

    def delete_link(self, name: str) -> None:
        with self._change("delete_link", name):
            self.link_table.pop(name, None)
            self.route_table = [route for route in self.route_table if route.device != name]

    def add_routes(self, routes: tuple[DeviceRoute, ...]) -> None:
        with self._change("add_routes", "routes"):
            assert all(route.device in self.link_table for route in routes)
            new = {(route.destination, route.table) for route in routes}
            kept = (route for route in self.route_table if (route.destination, route.table) not in new)
            self.route_table = [*kept, *routes]

    def delete_routes(self, routes: tuple[DeviceRoute, ...]) -> None:
        with self._change("delete_routes", "routes"):
            self.route_table = [route for route in self.route_table if route not in routes]

    def add_routing_rule(self, rule: RoutingRule) -> None:
        with self._change("add_routing_rule", str(rule.priority)):
            self.rule_table = list(dict.fromkeys((*self.rule_table, rule)))

    def delete_routing_rule(self, rule: RoutingRule) -> None:
        with self._change("delete_routing_rule", str(rule.priority)):
            self.rule_table = [each for each in self.rule_table if each != rule]

    def replace_nft_table(self, family: str, name: str, chains: str) -> None:
        with self._change("replace_nft_table", f"{family} {name}"):
            self.nft = list(dict.fromkeys((*self.nft, (family, name))))

    def delete_address(self, address: str, link: str) -> None:
        with self._change("delete_address", f"{address} {link}"):
            found = self.link_table.get(link)
            if found is not None:
                kept = tuple(a for a in found.addresses if a != address)
                self.link_table[link] = dataclasses.replace(found, addresses=kept)

    def delete_nft_table(self, family: str, name: str) -> None:
        with self._change("delete_nft_table", f"{family} {name}"):
            self.nft = [table for table in self.nft if table != (family, name)]

    def delete_nft_chains(self, chains: tuple[Chain, ...], jumps: tuple[Rule, ...]) -> None:
        with self._change("delete_nft_chains", " ".join(chain.name for chain in chains)):
            gone = {(chain.family, chain.table, chain.name) for chain in chains}
            left = [
                r for r in self.earlier_rules if r not in jumps and (r.family, r.table, r.chain) not in gone
            ]
            if any((rule.family, rule.table, word) in gone for rule in left for word in rule.text.split()):
                raise CommandFailed("nft: Could not process rule: Device or resource busy", host=self.name)
            self.chains, self.earlier_rules = [chain for chain in self.chains if chain not in chains], left

    def delete_bpf_filter(self, attached: BpfFilter) -> None:
        with self._change("delete_bpf_filter", attached.link):
            self.filter_table.remove(attached)

    def delete_iptables(self, table: IptablesTable) -> None:
        with self._change("delete_iptables", f"{table.tool} {table.name}"):
            self.iptables_tables = [_without(found, table) for found in self.iptables_tables]

    def kill(self, pid: int, signal: int) -> None:
        with self._change("kill", str(pid)):
            self.process_table.pop(pid, None)
            for id, container in self.container_table.items():
                if container.pid == pid:
                    self.container_table[id] = dataclasses.replace(container, pid=0)

    @contextlib.contextmanager
    def lock(self, path: str, holder: str) -> Iterator[None]:
        self._reach()
        with self._mutex:
            if path in self.locks:
                holder = ", ".join((self.locks[path], *self.said.get(path, ())))
                raise errors.Occupied(f"{self._name} is locked by {holder}", host=self._name)
            self.locks[path] = holder
        try:
            yield
        finally:
            self.locks.pop(path, None)
            self.said.pop(path, None)

    def describe_lock_holder(self, path: str, words: str) -> None:
        if path in self.locks:
            self.said[path] = (words,)


def _without(found: IptablesTable, gone: IptablesTable) -> IptablesTable:
    """Return `found` without the chains and rules of `gone`. A chain's rules are removed with it."""
    if (found.tool, found.name) != (gone.tool, gone.name):
        return found
    chains = tuple(chain for chain in found.chains if chain not in gone.chains)
    rules = (rule for rule in found.rules if rule not in gone.rules and rule.split()[0] not in gone.chains)
    return dataclasses.replace(found, chains=chains, rules=tuple(rules))


def _keep_labels(host: FakeHost) -> None:
    is_enforced = b"ExecStartPre" in host.files[packet_rules.UNIT_FILE].data
    if not is_enforced and network_policies.TABLE not in host.nft:
        host.nft[:] = [table for table in host.nft if table != policy_labels.TABLE]
    elif policy_labels.TABLE not in host.nft:
        host.nft.append(policy_labels.TABLE)


def _restrict_ports(host: FakeHost) -> None:
    if restricted_ports.TABLE not in host.nft:
        host.nft.append(restricted_ports.TABLE)
