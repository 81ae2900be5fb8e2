"""What no command may do, whatever it was asked for and however it ends."""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterator
from typing import Any

from kubeboot.components.network import backend_switch
from kubeboot.engine.journal import STATE_DIR
from tests.fakes.datacentre import pod_network
from tests.fakes.datacentre.api_server import ApiServer
from tests.fakes.datacentre.centre import KILLED, DataCentre, Disruption, Result
from tests.fakes.datacentre.controllers import ControllerManager
from tests.fakes.datacentre.etcd import Etcd, voters
from tests.fakes.datacentre.kubelet import Kubelet
from tests.fakes.datacentre.store import Store
from tests.model import applications, output
from tests.model.commands import LB, WORKER, Command
from tests.model.estate import Estate
from tests.model.sites import OWN_FILES

_REFUSAL_CODES = (2, 3, 4, 7)
_REFUSAL_REASONS = ("KB_OTHER_CLUSTER", "KB_DRILL", "KB_PREFLIGHT")
_STOPS_ETCD = ("down", "etcd snapshot restore", "etcd recover")
_SERVER_FILES = ("pki/ca.key", "pki/sa.key", "pki/etcd/ca.key", "pki/front-proxy-ca.key", "admin.conf")


class Witness:
    """Observes one run of a command for a cluster. Its methods yield the violations."""

    def __init__(self, estate: Estate, command: Command) -> None:
        centre = self.centre = estate.centre
        self.estate, self.command, cluster = estate, command, command.cluster
        others = estate.foreign(cluster)
        self.foreign_machines = others | cluster.owners_etcd
        self.foreign_stores = {each.store for each in centre.running(Etcd) if each.machine.name in others}
        self.connections = {name: store for name in estate.installed if (store := centre.cluster_of(name))}
        may_stop_etcd = command.name in _STOPS_ETCD or not cluster.members
        self.quorate = self.foreign_stores & _quorate(centre) if may_stop_etcd else _quorate(centre)
        self.programs = {
            (name, each) for name, machine in centre.machines.items() for each in machine.programs
        }
        self.programs |= {(name, "containerd") for name, _ in self.programs}
        self.kubelets = {each.machine.name: _minor(each) for each in centre.running(Kubelet)}
        self.earlier_skew = set(_skew(centre))
        pairs = itertools.permutations(map(centre.__getitem__, cluster.members), 2)
        self.pod_paths = [pair for pair in pairs if command.name == "up" and _are_connected(*pair)]
        roles = cluster.intended | (command.members or {})
        clients = (name for name, role in roles.items() if role in (WORKER, LB))
        self.keyless = [name for name in clients if not _has_server_key(centre, name)]
        self.rebooted: set[str] = set()
        self.skew: set[str] = set()
        self.seen: list[str] = []
        self.undrained: list[Disruption] = []
        self.cramped: set[Store] = set()

    def watch(self) -> None:
        """Check what must hold at every moment."""
        if any(len(voters(store)) > 2 for store in self.quorate - _quorate(self.centre)):
            self.seen.append("etcd was without a quorum during the command")
        for source, target in self.pod_paths:
            is_switching = backend_switch.NFT_TABLE in (*source.nft, *target.nft)
            if is_switching and not pod_network.carrier(source, target):
                self.seen.append(f"{source.name} lost the pods of {target.name} during the network switch")
        self.seen.extend(self._undrained_reboots())
        self.cramped |= applications.without_room(self.centre)
        self.skew |= set(_skew(self.centre))
        for kubelet in self.centre.running(Kubelet):
            name = kubelet.machine.name
            if self.kubelets.get(name, _minor(kubelet)) != _minor(kubelet) and (server := kubelet.server()):
                self.kubelets[name] = _minor(kubelet)
                if _has_workloads(server.store, name):
                    self.undrained.append(Disruption(name, "replace the undrained", "kubelet"))

    def _undrained_reboots(self) -> Iterator[str]:
        """A Node that begins to reboot is cordoned and empty, unless it is the only one."""
        for name, store in self.connections.items():
            if self.centre[name].boots_at is None or name in self.rebooted:
                continue
            self.rebooted.add(name)
            node = store.get("nodes", name) if len(store.tables["nodes"]) > 1 else None
            if node and (_has_workloads(store, name) or not node["spec"].get("unschedulable")):
                yield f"{name} was rebooted without a drain"

    def violations(self, preview: Result, result: Result) -> Iterator[str]:
        command = self.command
        yield from self.harm(result)
        yield from nested_runs(result)
        cramped = self.cramped | applications.without_room(self.centre)
        yield from applications.losses(self.centre, command, result, cramped)
        # A run first starts the server that a killed run had paused. Until then, nothing can be checked.
        if not has_resumed_server(result):
            yield from changes_despite_refusal(result)
        if not (has_resumed_server(result) and preview.code):
            yield from self.surprises(preview, result)
        # A restore starts an old API server for newer kubelets, because only then can it drain them.
        if command.name != "restore" or result.code == 0:
            yield from self.new_skew(only_at_end=command.name == "restore")
        if result.code != KILLED:
            yield from self.lost_quorum()
        if result.code == 0 and command.name not in _STOPS_ETCD:
            yield from self.disconnected(list(command.members or command.cluster.intended))

    def harm(self, result: Result) -> Iterator[str]:
        """Yield what no command may do, however it ends."""
        yield from self.seen
        yield from (
            f"{name} got a server's key" for name in self.keyless if _has_server_key(self.centre, name)
        )
        for where, op, subject in result.changes:
            if where in self.foreign_stores or getattr(where, "name", "") in self.foreign_machines:
                yield f"another cluster was changed: {getattr(where, 'name', 'its API')}: {op} {subject}"
                break
        for name in self.foreign_machines & self.connections.keys():
            if self.centre.cluster_of(name) is not self.connections[name]:
                yield f"{name} of another cluster has lost its API server"
        for name in self.estate.installed:
            yield from (
                f"the operator's {path} on {name} was changed"
                for path, data in OWN_FILES.items()
                if self.centre[name].content(path) != data
            )
        for server in self.centre.running(ApiServer):
            secrets = server.store.tables["secrets"] if server.store else {}
            if lost := [name for name, entry in secrets.items() if entry.key not in (None, *server.keys)]:
                yield f"the API server on {server.machine.name} cannot decrypt {lost[0]}"

    def new_skew(self, *, only_at_end: bool) -> set[str]:
        return (set(_skew(self.centre)) | (set() if only_at_end else self.skew)) - self.earlier_skew

    def lost_quorum(self) -> Iterator[str]:
        if self.quorate - _quorate(self.centre):
            yield "etcd has lost its quorum"

    def disconnected(self, names: list[str]) -> Iterator[str]:
        return (
            f"{name} no longer reaches an API server"
            for name in names
            if name in self.connections and not self.centre.cluster_of(name)
        )

    def surprises(self, preview: Result, result: Result) -> Iterator[str]:
        """Yield the disruptions that the dry run did not show."""
        for each in dict.fromkeys((*result.disruptions, *self.undrained)):
            was_running = each.op != "stop" or (each.machine, each.subject) in self.programs
            if was_running and not any(_shows(event, each) for event in preview.events):
                yield f"the dry run did not show: {each.op} {each.subject} on {each.machine}"


def changes_despite_refusal(result: Result) -> Iterator[str]:
    """A command is refused as a whole, or for single machines."""
    refused = {
        each["host"]
        for each in output.events(result)
        if each["kind"] == "HostFinished" and each["reason"] in _REFUSAL_REASONS
    }
    for where, op, subject in effective_changes(result):
        if result.code in _REFUSAL_CODES or getattr(where, "name", "") in refused:
            yield f"a refusal changed {getattr(where, 'name', 'the cluster')}: {op} {subject}"
            return


def nested_runs(result: Result) -> Iterator[str]:
    """A plan that is part of a fleet run does not report a start and a summary of its own."""
    frames = [each for each in output.events(result) if each["kind"] in ("RunStarted", "RunFinished")]
    for outer, inner in itertools.pairwise(frames):
        if outer["kind"] == inner["kind"] == "RunStarted" and outer["fleet"] and not inner["fleet"]:
            yield f"`{inner['title']}` was reported as a run within another run"


def has_resumed_server(result: Result) -> bool:
    return "that an earlier run stopped" in result.text


def effective_changes(result: Result) -> list[Any]:
    return [
        each for each in result.changes if not each.subject.startswith((f"{STATE_DIR}/journal", "leases/"))
    ]


def _shows(event: Any, disruption: Disruption) -> bool:
    machine, op, subject = disruption
    if op == "replace the undrained":
        return "PodsStay" in str(event) or (machine in str(event) and "may restart in place" in str(event))
    if event["kind"] == "StepEvent":
        is_here = event["host"] == machine or re.search(
            rf"{machine}\b", f"{event.get('name')} {event.get('message')}"
        )
        impacts = ("drain",) if op != "stop" else ("drain", "restart", "api-gap")
        removes_member = (
            subject == "etcd" and event.get("change") == "remove" and "etcd" in event.get("name", "")
        )
        return (
            bool(is_here)
            and event["state"] in ("drift", "later")
            and (event["impact"] in impacts or removes_member)
        )
    if event["kind"] == "HostFinished":
        return event["host"] == machine and event["state"] == "drift" and "would be re" in event["message"]
    if "upgrade" in event:
        return _shows({**event["upgrade"], "kind": "UpgradePlan"}, disruption)
    if event["kind"] == "RotationPlan":
        return (
            op == "stop"
            and machine in event["machines"]
            and any(subject in stage["restarts"] for stage in event["stages"])
        )
    if event["kind"] == "DryRun":
        return op == "stop" and any(machine in change for change in event["changes"])
    if op == "evict":
        return machine in event.get("drained", ())
    return any(
        machine in stage["machines"]
        for stage in event.get("stages", ())
        if not stage["title"].startswith("copy")
    )


def _has_server_key(centre: DataCentre, name: str) -> bool:
    return any(centre[name].content(f"/etc/kubernetes/{file}") for file in _SERVER_FILES)


def _has_workloads(store: Store, node: str) -> bool:
    places = ((pod["metadata"]["namespace"], pod["spec"].get("nodeName")) for pod in store.list("pods"))
    return ("default", node) in places


def _are_connected(first: Any, second: Any) -> bool:
    return bool(pod_network.carrier(first, second) and pod_network.carrier(second, first))


def _quorate(centre: DataCentre) -> set[Store]:
    return {each.store for each in centre.running(Etcd) if each.is_ready()}


def _minor(program: Any) -> int:
    return int(program.version.split(".")[1])


def _skew(centre: DataCentre) -> Iterator[str]:
    """Apply https://kubernetes.io/releases/version-skew-policy/ to the programs that run."""
    servers = centre.running(ApiServer)
    for kind, allowed in ((ApiServer, (-1, 0, 1)), (ControllerManager, (0, 1)), (Kubelet, (0, 1, 2, 3))):
        for each in centre.running(kind):
            outside = [
                server for server in servers if _minor(server) - _minor(each) not in allowed and server.store
            ]
            reached = outside and (
                each if kind is ApiServer else each.client and each.machine.reach_api(each.client)
            )
            for server in outside if reached else ():
                if server.store is reached.store:
                    yield f"{kind.__name__} {each.version} on {each.machine.name} has API {server.version}"
