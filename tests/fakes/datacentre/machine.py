"""A machine of the data centre: a FakeHost whose units, static pods and containers really run programs."""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import hashlib
import posixpath
import signal
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.components.kubelet import certificate, kubeconfig
from kubeboot.components.load_balancer import haproxy, haproxy_machine
from kubeboot.components.network import backend_switch, docker_forwarding
from kubeboot.components.network.flannel_backends import Backend
from kubeboot.components.node import pool_undo
from kubeboot.config import containerd
from kubeboot.engine.journal import STATE_DIR
from kubeboot.host.model import (
    Container,
    EtcdRestore,
    Facts,
    Link,
    Listener,
    Nic,
    Process,
    StandaloneContainer,
    Stat,
)
from kubeboot.host.pod_packets import PodProbe, PodReplies
from kubeboot.kube.clients.http import Endpoint
from kubeboot.operations.up.ipv6 import node_ranges
from kubeboot.steps.restarts import KUBELET_UNIT
from tests.fakes import blackholes
from tests.fakes.datacentre import cilium, pod_network, pod_probe
from tests.fakes.datacentre.api_server import ApiServer
from tests.fakes.datacentre.containers import PodContainer
from tests.fakes.datacentre.controllers import ControllerManager
from tests.fakes.datacentre.etcd import DATABASE, LOG, Etcd
from tests.fakes.datacentre.kubelet import Kubelet
from tests.fakes.datacentre.programs import (
    Crash,
    Haproxy,
    Keepalived,
    Program,
    parsed,
    pod_name,
    read_kubeconfig,
    split,
)
from tests.fakes.datacentre.uplink import Uplink
from tests.fakes.entries import File
from tests.fakes.etcd import log_of
from tests.fakes.host import FakeHost
from tests.fakes.kubeadm_site import _start_kubelet
from tests.fakes.world import _name_server
from tests.preflight import seeds

if TYPE_CHECKING:
    from tests.fakes.datacentre.centre import DataCentre

CONTAINERD_UNIT = "containerd.service"
_PROGRAMS = {
    "etcd": Etcd,
    "kube-apiserver": ApiServer,
    "kube-controller-manager": ControllerManager,
    "haproxy": Haproxy,
    "keepalived": Keepalived,
}
_IPV6_SYSCTLS = {
    f"net.ipv6.conf.{link}.{name}": "0"
    for link in ("all", "default", "eth0")
    for name in ("disable_ipv6", "forwarding", "accept_ra")
}
_BOOT_SECONDS = 20.0
_RESTART_SECONDS = 1.0
_FLANNEL_PID = 98
_POD_PIDS = 10**6


class Machine(FakeHost):
    def __init__(self, centre: DataCentre, name: str, address: str) -> None:
        machine_id = hashlib.sha256(f"{name} {centre.next_number()}".encode()).hexdigest()[:32]
        facts = dataclasses.replace(seeds.FIT, machine_id=machine_id)
        vars(self).update(vars(seeds.fit(FakeHost(name, facts))))
        self.systemd.files = lambda: self.files
        self.files["/etc/machine-id"] = File(f"{machine_id}\n".encode())
        self.set_hostname(name)
        modules = "".join(
            f"kernel/net/netfilter/xt_{each}.ko:\n" for each in ("comment", "conntrack", "mark", "statistic")
        )
        modules += "kernel/drivers/net/wireguard/wireguard.ko:\nkernel/drivers/scsi/iscsi_tcp.ko:\n"
        self.files[seeds.MODULES] = File(self.content(seeds.MODULES) + modules.encode())
        self.centre = centre
        self.uplink = Uplink()
        self.set_address(address)
        if centre.has_ipv6:
            self.sysctls |= _IPV6_SYSCTLS
        self.programs: dict[str, Any] = {}
        """By the name of the static pod, the ID of the container, or `kubelet`."""
        self.pod_containers: dict[str, PodContainer] = {}
        """The containers of the pods that are not static, by the pod's uid."""
        self.crashes: dict[str, str] = {}
        """Why each program that should run does not."""
        self.boots_at: float | None = None
        self.clock_skew = 0.0
        """The seconds by which the times that the kubelet reports are ahead."""
        self.flannel_pod: dict[str, Backend] = {}
        """The backend with which flannel has started, by the name of its pod."""
        self.shows_flannel = False
        """Whether flannel has a process, and annotates its Node only when it starts. Few tests need it."""
        self.cilium_agent: cilium.Agent | None = None
        self.cilium_datapath: cilium.Datapath | None = None
        self.tunnel_peers: dict[tuple[Backend, str], str] = {}
        """The Node address behind each tunnel address that a backend's device knows."""
        self.address_type = "InternalIP"
        self.blocked_ports: set[int] = set()
        """The UDP ports that the provider's firewall drops."""
        self.broken_images: set[str] = set()
        """The images whose pods do not start here."""
        self.reports_images = False
        """Whether the Node's status lists the images, which only few tests need."""
        self.padding: dict[str, Any] = {}
        """Further fields of the Node's `status` and of the metadata of its `lease`, for realistic sizes."""
        self._backoff: dict[str, float] = {}
        self._start_times: dict[int, float] = {}
        self.on_start |= {
            KUBELET_UNIT: _start_kubelet,
            haproxy.SERVICE: Machine.update_backends,
            docker_forwarding.UNIT: Machine._pass_docker,
            node_ranges.UNIT: Machine._replace_nodes,
        }

    def __deepcopy__(self, memo: dict[int, Any]) -> Machine:
        twin = memo[id(self)] = copy.copy(self)
        vars(twin).update(
            {name: value.copy() for name, value in vars(self).items() if isinstance(value, dict | list | set)}
        )
        twin.centre = copy.deepcopy(self.centre, memo)
        twin.systemd = dataclasses.replace(
            self.systemd,
            files=lambda: twin.files,
            units=dict(self.systemd.units),
            loaded=dict(self.systemd.loaded),
            broken=dict(self.systemd.broken),
        )
        twin.programs = {name: copy.copy(program) for name, program in self.programs.items()}
        for program in twin.programs.values():
            program.machine = twin
        return twin

    # --- for tests and programs ---

    def content(self, path: str) -> bytes:
        """Return a file's bytes, or none if it is missing. This works while the machine is off."""
        file = self.files.get(path) or self.files.get(self._real(path))
        return file.data if file else b""

    def leave(self, path: str, data: bytes = b"state") -> None:
        """Create a missing file, as a running program would."""
        if not self._exists(path):
            self.files[self._parents(path)] = File(data)

    @property
    def addresses(self) -> tuple[str, ...]:
        ipv6 = f"2001:db8::{self.address.rpartition('.')[2]}"
        return (self.address, ipv6) if self.centre.has_ipv6 else (self.address,)

    def put(self, path: str, chunks: Iterable[bytes], sha256: str, mode: int = 0o755) -> None:
        super().put(path, self.uplink.content(chunks), sha256, mode)

    def import_images(self, chunks: Iterable[bytes], names: tuple[str, ...], pinned: bool = False) -> None:
        super().import_images(self.uplink.content(chunks), names, pinned)

    @property
    def hostname(self) -> str:
        return self.known_facts.hostname

    def set_hostname(self, hostname: str) -> None:
        self.known_facts = dataclasses.replace(self.known_facts, hostname=hostname)
        self.files["/etc/hostname"] = File(f"{hostname}\n".encode())
        self.files["/etc/hosts"] = File(f"127.0.0.1 localhost\n127.0.1.1 {hostname}\n".encode())

    def set_address(self, address: str) -> None:
        self.address = address
        self.known_facts = dataclasses.replace(self.known_facts, default_source=address)
        networks = tuple(f"{each}/{64 if ':' in each else 24}" for each in self.addresses)
        self.link_table["eth0"] = Link("eth0", addresses=networks)
        self.centre.invalidate()

    def running(self, kind: type[Program]) -> list[Any]:
        return [each for each in self.programs.values() if type(each) is kind]

    def reach(self, client: Endpoint) -> Any:
        """Return the server that a program on this machine reaches and trusts, or None."""
        try:
            return self.centre.connect(self, *split(client.server)).handshake(client)
        except OSError:
            return None

    def reach_api(self, client: Endpoint) -> Any:
        server = self.reach(client)
        return server if server and server.is_ready() and server.accepts(client) else None

    def power_off(self) -> None:
        self.unreachable, self.boots_at = True, None
        self.pod_containers = {}
        self.centre.count_replicas()
        for program in tuple(self.programs.values()):
            self.end(program)
        for unit in (KUBELET_UNIT, CONTAINERD_UNIT):
            self.systemd.stop(unit)
        self.files = {path: file for path, file in self.files.items() if not path.startswith("/run/")}
        self.link_table = {name: self.link_table[name] for name in ("lo", "eth0")}
        self.route_table, self.rule_table, self.tunnel_peers = [], [], {}
        self.nft = [table for table in self.nft if table != backend_switch.NFT_TABLE]
        cilium.power_off(self)
        self.locks.clear()

    def power_on(self) -> None:
        self.unreachable, self.boots_at = False, None
        self.systemd.reload()
        for name in (CONTAINERD_UNIT, KUBELET_UNIT):
            if self.systemd.show(name).enabled and self.systemd._on_disk(name):
                self.systemd.start(name)
                self.on_start.get(name, bool)(self)
        self.centre.invalidate()
        self.react()

    def update_backends(self) -> None:
        """Do what the haproxy updater does within an hour: it adds servers, and removes none."""
        self._reload_haproxy()
        path = haproxy_machine.KUBECONFIG if haproxy_machine.KUBECONFIG in self.files else kubeconfig.PATH
        with contextlib.suppress(Crash):
            server, config = self.reach_api(read_kubeconfig(self, path)), self.content(haproxy.CONFIG)
            known = set(haproxy.parse_servers(config))
            live = {
                f"{each.machine.address}:{port}"
                for each in self.centre.running(ApiServer)
                if server and each.store is server.store
                for _, port in each.listens
            }
            if config and live - known:
                mark = " backup" if "OTHERS=backup" in str(self.systemd._on_disk(haproxy.SERVICE)) else ""
                lines = (
                    haproxy.server_line(each, "" if haproxy.server_line(each).encode() in config else mark)
                    for each in sorted(live | known)
                )
                self.files[haproxy.CONFIG] = File(self.content(haproxy.BASE_CONFIG) + "".join(lines).encode())
                self._reload_haproxy()

    def _replace_nodes(self) -> None:
        """Do the work of the unit that recreates a Node with its IPv6 range."""
        for name in self.listdir(node_ranges.DIRECTORY):
            node = parsed(self.content(f"{node_ranges.DIRECTORY}/{name}"))
            self.centre.cluster_of(self.name).put("nodes", node)
        self.centre.invalidate()

    def _pass_docker(self) -> None:
        jump = f"FORWARD -j {docker_forwarding.CHAIN}"
        self.iptables_tables = [
            dataclasses.replace(table, rules=(*table.rules, jump))
            if table.name == "filter" and "DOCKER" in table.chains and jump not in table.rules
            else table
            for table in self.iptables_tables
        ]

    def _reload_haproxy(self) -> None:
        if "haproxy" in self.programs:
            with contextlib.suppress(Crash):
                self.programs["haproxy"].start()
            self.centre.invalidate()

    # --- the kubelet and containerd ---

    def is_active(self, unit: str) -> bool:
        return unit in self.systemd.units and self.systemd.units[unit].active == "active"

    @property
    def is_waiting(self) -> bool:
        """Whether the passing of time may start a program."""
        return bool(self.crashes) or self.boots_at is not None

    def react(self) -> None:
        """Start and stop programs. Static pods outlive their kubelet, but nothing replaces them then."""
        if self.boots_at is not None and self.boots_at <= self.centre.now:
            self.power_on()
        self.crashes = {}
        if self.is_active(CONTAINERD_UNIT):
            self.leave("/var/lib/containerd/meta.db")
            self.leave("/run/containerd/containerd.sock")
        elif "/var/lib/containerd/meta.db" not in self.files:
            self.image_table.clear()
        pid = self.systemd.units[KUBELET_UNIT].pid if self.is_active(KUBELET_UNIT) else 0
        if "kubelet" in self.programs and self.programs["kubelet"].pid != pid:
            self.end(self.programs["kubelet"])
        if pid and "kubelet" not in self.programs:
            self._start_kubelet(pid)
        if "kubelet" in self.programs and self.is_active(CONTAINERD_UNIT):
            self._run_static_pods()

    def _start_kubelet(self, pid: int) -> None:
        try:
            kubelet = self.programs["kubelet"] = Kubelet(self, self.process_table[pid].cmdline, "", {})
        except Crash as crash:
            self.crashes["kubelet"] = str(crash)
            return
        kubelet.pid, self._start_times[pid] = pid, self.centre.now
        self.centre.invalidate()

    def _run_static_pods(self) -> None:
        paths = [path for path in self.files if path.startswith(MANIFEST_DIR) and "/." not in path]
        manifests = {name: data for data in map(self.content, paths) if (name := pod_name(data))}
        for name, program in tuple(self.programs.items()):
            if program.manifest and program.manifest != manifests.get(name):
                self.end(program)
        for name, data in manifests.items():
            if name in self.programs:
                continue
            if self._backoff.get(name, 0) > self.centre.now:
                self.crashes[name] = "it was killed"
                continue
            spec = parsed(data)["spec"]
            container = spec["containers"][0]
            volumes = {
                each["name"]: each["hostPath"] for each in spec.get("volumes", ()) if "hostPath" in each
            }
            if missing := [
                each["path"]
                for each in volumes.values()
                if each.get("type") == "File" and not self.content(each["path"])
            ]:
                self.crashes[name] = f"cannot mount {missing[0]}"
                continue
            mounts = {
                each["mountPath"]: volumes[each["name"]]["path"]
                for each in container.get("volumeMounts", ())
                if each["name"] in volumes
            }
            self._run(
                name,
                (*container.get("command", (name,)), *container.get("args", ())),
                container["image"],
                mounts,
                data,
            )

    def _run(
        self, name: str, command: tuple[str, ...], image: str, mounts: dict[str, str], manifest: bytes = b""
    ) -> None:
        kind = posixpath.basename(image).partition(":")[0]
        log = f"/var/log/pods/kube-system_etcd-{self.name}_{0:032}/etcd/0.log"
        try:
            program = _PROGRAMS.get(kind, Program)(self, command, image, mounts, manifest)
        except Crash as crash:
            self.crashes[name] = str(crash)
            if name == "etcd":
                now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
                self.files[self._parents(log)] = File(f"{now} stderr F {crash}\n".encode())
            return
        if name == "etcd":
            self.files.pop(log, None)
        self.programs[name] = program
        pid = program.pid = 10000 + 2 * self.centre.next_number()
        cgroup = f"/kubepods.slice/pod{pid:032x}/{name}" if manifest else f"/{name}"
        for each in (pid, pid + 1) if kind == "haproxy" else (pid,):
            self.process_table[each] = Process(each, kind[:15], cgroup, command)
        pod = (name, f"{name}-{self.name}", "kube-system") if manifest else ()
        self.container_table[name] = Container(name, image, *pod, pid=pid)
        self._start_times[pid] = self.centre.now
        self.centre.invalidate()

    def end(self, program: Program) -> None:
        name = next(name for name, each in self.programs.items() if each is program)
        del self.programs[name]
        program.stop()
        self.container_table.pop(name, None)
        self.process_table = {
            pid: each
            for pid, each in self.process_table.items()
            if pid != program.pid and not each.cgroup.endswith(f"/{name}")
        }
        if program.manifest or name == "kubelet":
            self.centre.disrupt(self.name, "stop", name)
        self.centre.invalidate()

    # --- HostTarget ---

    def _reach(self) -> None:
        self.centre.require_alive()
        if self.unreachable:
            super()._reach()

    def _real(self, path: str, last: bool = True) -> str:
        path = path.removeprefix("/var") if path.startswith("/var/run/cilium") else path
        is_plain = (
            path in self.files
            or path in self.dirs
            or (path.rpartition("/")[0] in self.dirs and path[-1] not in "./" and path not in self.symlinks)
        )
        return path if is_plain else super()._real(path, last)

    @contextlib.contextmanager
    def _change(self, op: str, subject: str) -> Iterator[None]:
        if op in ("stop", "restart") and subject == CONTAINERD_UNIT and self.programs:
            self.centre.disrupt(self.name, "stop", "containerd")
        with super()._change(op, subject):
            yield
        if subject.endswith((".crt", "/pki")) or op in ("add_routes", "delete_routes", "delete_link"):
            self.centre.invalidate()
        if not subject.startswith(STATE_DIR) and (
            self.crashes or op not in ("write", "put", "mkdir") or subject.startswith(MANIFEST_DIR)
        ):
            self.react()
        self.centre.changed(self, op, subject)

    def with_cached_commands(self) -> Machine:
        return self

    def kubelet_version(self, path: str = "") -> str:
        self._reach()
        return (
            self.programs["kubelet"].version
            if "kubelet" in self.programs and not path
            else super().kubelet_version(path)
        )

    def callers(self, address: str, ports: tuple[int, ...], seconds: float) -> tuple[str, ...]:
        """haproxy keeps checking its servers, and etcd keeps connecting to its peers."""
        calls = [(each, to.server) for each in self.centre.running(Haproxy) for to in each.servers]
        for each in self.centre.running(Etcd):
            calls += ((each, peer["peerURLs"][0]) for peer in each.store.members.values())
        own = {(address, port) for port in ports}
        return tuple(dict.fromkeys(each.machine.address for each, url in calls if split(url) in own))

    def neighbour_replies(self, address: str, seconds: int) -> bool:
        owner = self.centre.owner(address)
        return owner is not None and not owner.unreachable

    def facts(self) -> Facts:
        pem = self.content(certificate.CURRENT_LINK).decode("latin-1").partition("CERTIFICATE-----")[2]
        virtual = (
            f"{each.address}/32"
            for each in self.running(Keepalived)
            if self.centre.owner(each.address) is self
        )
        facts = super().facts()
        return dataclasses.replace(
            facts,
            commands=facts.commands | ({"dockerd"} if "docker.service" in self.systemd.units else set()),
            nics=(
                Nic("eth0", (f"{self.address}/24", *(f"{each}/64" for each in self.addresses[1:]), *virtual)),
                *(nic for nic in facts.nics if nic.name != "eth0"),
            ),
            clock=time.time(),
            joined=kubeconfig.PATH in self.files,
            kubelet_certificate="".join(pem.partition("-----")[0].split()),
            pool_record=self.content("/etc/kubernetes/kubeboot-pools.json")
            .decode(errors="replace")
            .partition("\n")[0],
            has_pool_changes=pool_undo.MARKER in self.files,
            kept_containerd=self.content(containerd.KEPT).decode().partition("\n")[0],
        )

    def read(self, path: str) -> bytes | None:
        data = super().read(path)
        if data is None:
            return self._read_proc(path) if path.startswith("/proc/") else self._read_shared(path)
        if path == "/proc/net/route":
            return data + (blackholes.read(self.systemd, path) or b"") + pod_network.proc_rows(self, path)
        return self.centre.database(data.decode()) if path.endswith("/snap/db") and data.isdigit() else data

    def _read_shared(self, path: str) -> bytes | None:
        is_shared = path.startswith(self.centre.directory) and Path(path).is_file()
        return Path(path).read_bytes() if is_shared else None

    def _read_proc(self, path: str) -> bytes | None:
        match path.split("/")[2:]:
            case ["net", "arp"]:
                return b"IP address HW type Flags HW address Mask Device\n" + pod_network.proc_rows(
                    self, path
                )
            case ["stat"]:
                return b"btime 0\n"
            case ["uptime"]:
                return b"%f 0\n" % self.centre.now
            case [pid, "stat"] if pid.isdigit() and int(pid) in self._start_times:
                return b"1 (x)" + b" 0" * 19 + b" %d" % (self._start_times[int(pid)] * 100)
            case [pid, "status"] if pid.isdigit():
                return b"PPid:\t%d\n" % (int(pid) - 1 if int(pid) % 2 else 1)
        return None

    def stat(self, path: str) -> Stat | None:
        found = super().stat(path)
        if found and not path.endswith("/snap/db"):
            return found
        data = self.read(path) if found else self._read_shared(path)
        return None if data is None else Stat("file", 0o600, 0, 0, len(data))

    def processes(self) -> tuple[Process, ...]:
        """The processes of `pod_containers` disappear with the kubelet, because no signal ends them."""
        running = self.pod_containers.items() if "kubelet" in self.programs else ()
        flanneld = (Process(_FLANNEL_PID, "flanneld"),) if self.shows_flannel and self.flannel_pod else ()
        return (
            super().processes()
            + flanneld
            + ((Process(self.cilium_agent.pid, "cilium-agent"),) if self.cilium_agent and running else ())
            + tuple(
                Process(
                    _POD_PIDS + each.number, "main", f"/kubepods.slice/pod{uid}.slice/{each.id}.scope", ()
                )
                for uid, each in running
            )
        )

    def containers(self) -> tuple[Container, ...]:
        names = {uid: "main" for uid, each in self.pod_containers.items() if each.workload}
        names |= {self.cilium_agent.pod: "cilium-agent"} if self.cilium_agent else {}
        return super().containers() + tuple(
            Container(each.id, "", names[uid], *reversed(each.pod.split("/")), pid=_POD_PIDS + each.number)
            for uid, each in self.pod_containers.items()
            if uid in names
        )

    def listeners(self) -> tuple[Listener, ...]:
        return super().listeners() + tuple(
            Listener("tcp", address or "::", port, each.pid, self.process_table[each.pid].name)
            for each in self.programs.values()
            for address, port in sorted(each.listens)
        )

    def dial(self, address: str, port: int, timeout: float = 5.0) -> Any:
        self._reach()
        if port == 53:
            return _name_server(f"{address.rpartition('.')[0]}.1")
        peer = None if self.centre.owner(address) else pod_network.find_peer(self, address, port)
        return self.centre.connect(self, peer.address if peer else address, port)

    def probe_pod_network(self, probe: PodProbe) -> PodReplies:
        self._reach()
        return pod_probe.send(self, probe)

    def reboot(self) -> None:
        with self._change("reboot", "machine"):
            self.centre.disrupt(self.name, "reboot", "")
            self.power_off()
            self.boots_at = self.centre.now + _BOOT_SECONDS

    def note_flannel_start(self) -> None:
        self._start_times[_FLANNEL_PID] = self.centre.now

    def kill(self, pid: int, number: int) -> None:
        with self._change("kill", str(pid)):
            if pid == _FLANNEL_PID:
                self.flannel_pod = {}
            if self.cilium_agent and pid == self.cilium_agent.pid:
                self.cilium_agent = None
                self.centre.invalidate()
            for name, program in tuple(self.programs.items()):
                if program.pid == pid and number == signal.SIGUSR2:
                    self._reload_haproxy()
                elif program.pid == pid:
                    self._backoff[name] = self.centre.now + _RESTART_SECONDS
                    self.end(program)

    def _drop(self, id: str) -> None:
        if id in self.programs:
            self.end(self.programs[id])
        self.pod_containers = {uid: each for uid, each in self.pod_containers.items() if each.id != id}
        if self.cilium_agent and self.cilium_agent.pod not in self.pod_containers:
            self.cilium_agent = None
        self.centre.count_replicas()
        super()._drop(id)

    def start_container(self, container: StandaloneContainer) -> None:
        mounts, command = {inside: path for path, inside, _ in container.mounts}, container.command
        with self._change("start_container", container.id):
            self._drop(container.id)
            output = ""
            if command[0] in ("etcdctl", "etcdutl"):
                output = self._etcd_tool(tuple(map(Program(self, (), "", mounts).on_host, command)))
            else:
                self._run(container.id, command, container.image, mounts)
            self.files[self._parents(container.log)] = File(self.crashes.get(container.id, output).encode())

    def _etcd_tool(self, command: tuple[str, ...]) -> str:
        for member in self.running(Etcd) if "save" in command else ():
            self.files[self._parents(command[-1])] = File(self.centre.snapshot(member.store), 0o600)
        return "No custom content found" if "v2store" in command else '{"revision":1}'

    def restore_snapshot(self, snapshot: str, to: str, tool: EtcdRestore) -> None:
        with self._change("restore_snapshot", to):
            store = copy.deepcopy(self.centre.snapshots[self.read(snapshot)[-32:]])
            store.revision += tool.revision_bump
            key = self.centre.found_etcd(store, tool.member, tool.peer_url, tool.token)
            self.leave(f"{to}/{LOG}", log_of(int(*store.members), store.cluster_id))
            self.leave(f"{to}/{DATABASE}", key.encode())
