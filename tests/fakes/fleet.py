"""A fleet whose machines only record the tasks that run on them.

A machine in `slow` responds only after a given task of another machine has run. If that task waits for the
slow machine, the wait times out and the slow machine is recorded in `held_up`.
"""

from __future__ import annotations

import contextlib
import dataclasses
import time
from collections.abc import Iterable, Iterator
from typing import Any, NoReturn

import pytest

from kubeboot.base import errors
from kubeboot.cluster.machine import endpoint_check
from kubeboot.cluster.machine.affiliation import KnownCluster
from kubeboot.cluster.machine.run_plan import ClusterAccess
from kubeboot.cluster.state import holding, key_groups
from kubeboot.cluster.state.holding import Holding, Listed, Past
from kubeboot.components.etcd.stored_members import StoredMembers
from kubeboot.components.rotation import rotation_steps
from kubeboot.config.node import NodeSettings, Role
from kubeboot.config.spec import ClusterSpec, Etcd, ExternalEtcd, LoadBalancer
from kubeboot.engine.events import Event, HostFinished, StepFinished, StepStarted
from kubeboot.engine.plan import Plan
from kubeboot.fleet.access.connect import ConnectResult
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import departed, discover, machine_state
from kubeboot.fleet.discovery.machine_state import ControlPlaneState
from kubeboot.fleet.options import FleetOptions, FleetResult
from kubeboot.fleet.runs import etcd, execute, health, last_task, pod_traffic, workers
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.fleet.runs.tasks import Task, TaskFactory
from kubeboot.host import batch_reads
from kubeboot.host.api import NotFetchedYet
from kubeboot.host.model import Facts, Stat
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.objects import cluster
from kubeboot.kube.objects.cluster import ClusterFacts
from kubeboot.operations.up import apply as up_apply
from kubeboot.operations.up import plan
from kubeboot.preflight.model import ClusterToJoin
from tests.fakes.api import FakeApi
from tests.fakes.etcd import FakeEtcd, member

PLANES = ("cp-1", "cp-2", "cp-3")
WORKERS = ("w-1", "w-2", "w-3")
SPEC = ClusterSpec(control_plane_endpoint="192.0.2.5:8443")
VOTERS = ("e-1", "e-2", "e-3")


@dataclasses.dataclass
class Silent:
    """A machine that either reports its facts or is unreachable."""

    name: str
    world: World

    def facts(self) -> Facts:
        self.world.wait_for(self.name, self.world.slow)
        if self.name in self.world.dead:
            raise errors.Unreachable(f"{self.name}: no answer", hint="check the address", host=self.name)
        return Facts(
            self.name,
            machine_id=self.world.clones.get(self.name, self.name),
            commands=frozenset({"ip"}),
            joined=self.name in self.world.elsewhere,
            clock=time.time() + self.world.clocks.get(self.name, 0.0),
        )

    def stat(self, path: str) -> Stat | None:
        """Report no files, except the API server's manifest if the machine is in `serving`."""
        serves = self.name in self.world.serving and path == machine_state.API_SERVER
        return Stat("file", 0o600, 0, 0, 1) if serves else None

    def read(self, path: str) -> None:
        """Report every file as missing."""

    def dial(self, host: str, port: int, timeout: float) -> NoReturn:
        """Refuse the connection, because no kubelet is running."""
        raise ConnectionRefusedError

    @contextlib.contextmanager
    def lock(self, path: str, holder: str) -> Iterator[None]:
        if self.name in self.world.occupied:
            raise errors.Occupied(f"{self.name} is busy", hint="wait")
        self.world.locked.append(self.name)
        yield


_KEYS = {
    name: data
    for group in key_groups.GROUPS
    if group.public
    for name, data in group.files(rotation_steps.new_pair(group.subject, ClusterSpec())).items()
}


@dataclasses.dataclass
class Batched:
    """A view of a `Silent` machine that batches reads as SSH does: results are available after `fetch`."""

    host: Silent
    asked: set[str] = dataclasses.field(default_factory=set)
    fetched: set[str] = dataclasses.field(default_factory=set)

    def fetch(self) -> None:
        """Fetch the requested paths."""
        self.fetched |= self.asked

    def stat(self, path: str) -> Stat | None:
        self._need(path)
        return self.host.stat(path)

    def read(self, path: str) -> None:
        self._need(path)
        self.host.read(path)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.host, name)

    def _need(self, path: str) -> None:
        self.asked.add(path)
        if path not in self.fetched and batch_reads.is_collecting():
            raise NotFetchedYet


@dataclasses.dataclass
class World:
    """The simulated fleet: which machines are unreachable, have joined, have drifted or fail their tasks."""

    dead: set[str] = dataclasses.field(default_factory=set)
    members: set[str] = dataclasses.field(default_factory=set)
    dirty: set[str] = dataclasses.field(default_factory=set)
    without_images: set[str] = dataclasses.field(default_factory=set)
    failing: set[str] = dataclasses.field(default_factory=set)
    occupied: set[str] = dataclasses.field(default_factory=set)
    reasons: dict[str, str] = dataclasses.field(default_factory=dict)
    elsewhere: set[str] = dataclasses.field(default_factory=set)
    serving: set[str] = dataclasses.field(default_factory=set)
    clones: dict[str, str] = dataclasses.field(default_factory=dict)
    clocks: dict[str, float] = dataclasses.field(default_factory=dict)
    slow: dict[str, tuple[str, str]] = dataclasses.field(default_factory=dict)
    awaiting: dict[str, int] = dataclasses.field(default_factory=dict)
    hanging: dict[str, int] = dataclasses.field(default_factory=dict)
    looks: list[tuple[str, str]] = dataclasses.field(default_factory=list)
    held_up: list[str] = dataclasses.field(default_factory=list)
    patience: float = 60.0
    unhealthy: str | None = None
    mourned: dict[str, str] = dataclasses.field(default_factory=dict)
    lead: str = "cp-1"
    living: tuple[str, ...] = ()
    addresses: dict[str, str] = dataclasses.field(default_factory=dict)
    at: dict[str, str] = dataclasses.field(default_factory=dict)
    worked: list[tuple[str, str]] = dataclasses.field(default_factory=list)
    locked: list[str] = dataclasses.field(default_factory=list)
    told: list[Event] = dataclasses.field(default_factory=list)
    described: ClusterSpec = SPEC
    urls: list[tuple[list[str], list[str]]] = dataclasses.field(default_factory=list)

    def placed(
        self, shop: TaskFactory, etcd: Any, there: Any, joining: Any = (), gone: Any = ()
    ) -> TaskFactory:
        self.urls.append((list(joining), list(gone)))
        return shop

    def up(self, *names: str, limit: tuple[str, ...] = ()) -> FleetResult:
        return up_apply.up(self.options(names, limit), self.told.append, self._open)

    def plan(self, *names: str) -> FleetResult:
        return plan.plan(self.options(names, ()), self.told.append, self._open)

    def options(self, names: tuple[str, ...], limit: tuple[str, ...]) -> FleetOptions:
        roles = {name: role_of(name) for name in names}
        machines = tuple(
            Machine(name, frozenset({role}), address=self.at.get(name, self.addresses.get(name)))  # type: ignore[arg-type]
            for name, role in roles.items()
        )
        self.described = _described(roles.values())
        return FleetOptions(SPEC, Inventory("hosts.ini", machines), limit)

    def _open(self, machine: Machine) -> Any:
        return Silent(machine.name, self)

    def wait_for(self, name: str, slow: dict[str, tuple[str, str]]) -> None:
        """Block a slow machine until another machine's task has run. On timeout, add it to `held_up`.

        If a test expects no blocking, `patience` only allows for a busy computer. If it expects blocking, the
        whole of `patience` elapses.
        """
        end = time.monotonic() + self.patience
        while name in slow and slow[name] not in self.worked:
            if time.monotonic() > end:
                self.held_up.append(name)
                return
            time.sleep(0.002)

    def task(self, who: ConnectedMachine, *, command: str = "join") -> Task:
        role = role_of(who.name)
        node = NodeSettings(who.name, f"10.0.{len(self.worked)}.{sum(who.name.encode()) % 250}", role)
        return Task(
            who, who.name, Plan(command, "", ()), NoApi(), node=node, is_member=who.name in self.members
        )

    def work(self, shift: execute.TaskRunner, task: Task, stage: str) -> HostFinished:
        self.worked.append((task.name, stage))
        if task.name in self.awaiting:
            shift.emit(StepStarted(workers.NODE_READY, task.name, "Await the Node"))
        self.wait_for_looks(task.name)
        if task.name in self.failing:
            if task.name in self.reasons:
                self.members.add(task.name)
            reason = self.reasons.get(task.name)
            return HostFinished(task.name, "failed", changed=1, message="it broke", reason=reason)
        self.members |= {task.name} if stage != "preparing" else set()
        return HostFinished(task.name, "changed", changed=1)

    def wait_for_looks(self, name: str) -> None:
        """Block the machine's task until the configured number of machines have been previewed."""
        end = time.monotonic() + 60.0
        while len(self.looks) < self.awaiting.get(name, self.hanging.get(name, 0)):
            if time.monotonic() > end:
                self.held_up.append(name)
                return
            time.sleep(0.002)

    def look(self, task: Task, answers: object) -> execute.Preview:
        self.looks.extend(self.worked[-1:])
        state = "drift" if task.name in self.dirty else "ok"
        step = "images/flannel" if task.name in self.without_images else "a/b"
        return execute.Preview(task, (StepFinished(step, task.name, "A", state, 0.0, 0.0),))  # type: ignore[arg-type]

    def see(self, reached: ConnectedMachine) -> ControlPlaneState:
        return ControlPlaneState(reached, {}, reached.name in self.members)

    def hold(self, host: object, facts: Facts, listed: Listed, peer: object = None) -> Holding:
        """A member is intact, and all others are empty."""
        if listed.name not in self.members:
            return Holding(**vars(listed))
        return Holding(
            **vars(listed),
            past=Past.SERVED,
            data=StoredMembers(listed.name, "1"),
            keys=_KEYS,
            settings=ClusterSpec(),
        )

    def answering(self, seen: list[ControlPlaneState], *_: object, **__: object) -> Any:
        serving = sorted(
            (one.machine for one in seen if one.has_api_server), key=lambda who: who.name != self.lead
        )
        nodes = tuple(
            cluster.NodeInfo(name, addresses=(at,), control_plane=role_of(name) == "control_plane")
            for name, at in self.addresses.items()
        )
        facts = cluster.with_unavailable(_serving(self.living, self.described), nodes)
        api = FakeApi(*(_ready(name) for name in self.addresses if name not in self.dead))
        return _Cluster(serving[0], facts, ClusterToJoin(nodes), api) if serving else None

    def judged(self, dead: dict[str, str]) -> str | None:
        self.mourned = dead
        return self.unhealthy

    def etcd(self, inventory: Inventory, crew: ConnectResult) -> Any:
        there = {r.name: r for r in crew.machines if r.entry.role == "etcd"}
        if not inventory.with_role("etcd"):
            return None
        return _Etcd(there["e-1"], bool(self.members & set(VOTERS)) or None)

    def states(self, result: FleetResult) -> dict[str, str]:
        return {host.host: host.state for host in result.hosts}


@dataclasses.dataclass(frozen=True)
class _Cluster:
    lead: ConnectedMachine
    facts: ClusterFacts
    surroundings: ClusterToJoin
    api: FakeApi = dataclasses.field(default_factory=FakeApi)
    moved: dict[str, str] = dataclasses.field(default_factory=dict)
    shared_files: dict[str, bytes] = dataclasses.field(default_factory=dict)
    dropped: frozenset[str] = frozenset()

    known = KnownCluster("", b"", frozenset())
    node_of = discover.Cluster.node_of
    heartbeats = discover.Cluster.heartbeats
    mislabelled = discover.Cluster.mislabelled

    def access(self, holder: str) -> ClusterAccess:
        etcd = FakeEtcd(member(1), member(2), member(3))
        etcd.leader = "cp-3"
        return ClusterAccess(self.api, etcd)


def _ready(name: str) -> dict[str, Any]:
    status = {"conditions": [{"type": "Ready", "status": "True"}]}
    return {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": status}


def _serving(addresses: tuple[str, ...], spec: ClusterSpec) -> ClusterFacts:
    return ClusterFacts(b"", spec, "", tuple((address, 6443) for address in addresses), "")


def _described(roles: Iterable[str]) -> ClusterSpec:
    """Return the configuration that a cluster with machines of these roles reports."""
    there = set(roles)
    balancer = LoadBalancer(mode="machines") if "load_balancer" in there else LoadBalancer()
    external = ExternalEtcd(endpoints=("https://192.0.2.9:2379",)) if "etcd" in there else None
    return SPEC.model_copy(update={"load_balancer": balancer, "etcd": Etcd(external=external)})


@dataclasses.dataclass(frozen=True)
class _Etcd:
    first: ConnectedMachine
    invitation: bool | None
    client_files: Any = None
    access: Any = dataclasses.field(default_factory=ClusterAccess)

    def renew_client(self, shared_files: object) -> dict[str, bytes]:
        return {}


ROLES: dict[str, Role] = {"cp": "control_plane", "w": "worker", "e": "etcd", "lb": "load_balancer"}


def role_of(name: str) -> Role:
    """Return the role that a machine's name implies."""
    return ROLES.get(name.partition("-")[0], "control_plane")


def noted(monkeypatch: pytest.MonkeyPatch) -> World:
    """Return a World that intercepts everything that `up` would do to the machines."""
    made = World()
    kept = Machine("kept", frozenset({"worker"}))
    record_task = made.task(ConnectedMachine(kept, Silent("kept", made), Facts("kept")))  # type: ignore[arg-type]
    made.members.add("kept")
    for where, name, stand_in in (
        (ArtifactSources, "source_for", lambda self, who: None),
        (TaskFactory, "create_cluster", lambda self, who, given=None: made.task(who, command="init")),
        (TaskFactory, "set_up_etcd", lambda self, who, etcd: made.task(who, command="etcd")),
        (TaskFactory, "with_etcd_members", lambda *given: made.placed(*given)),
        (etcd, "discover", made.etcd),
        (TaskFactory, "prepare", lambda self, who: made.task(who)),
        (TaskFactory, "join", lambda self, who, cluster: made.task(who)),
        (TaskFactory, "run_preflight", lambda self, task, cluster: ()),
        (execute.TaskRunner, "run", made.work),
        (execute, "preview", made.look),
        (discover, "read_control_plane", made.see),
        (machine_state, "read_control_plane", made.see),
        (holding, "read", made.hold),
        (discover, "first_ready_api", made.answering),
        (discover, "GRACE", 0.05),
        (discover, "MAX_WAIT", 0.5),
        (endpoint_check, "check", lambda *_, **__: ""),
        (workers, "GRACE", 0.05),
        (departed, "find_removed", lambda *_: ()),
        (health, "wait_until_healthy", lambda run, cluster, dead=None, moved=(): made.judged(dead or {})),
        (last_task, "create", lambda *_: record_task),
    ):
        monkeypatch.setattr(where, name, stand_in)
    monkeypatch.setattr(pod_traffic, "check", lambda *_: True)  # These machines run no plans, and so no pods.
    monkeypatch.setattr(ConnectedMachine, "view", lambda self: Batched(self.host))
    monkeypatch.setattr(execute.TaskRunner, "run", lambda self, task, stage: made.work(self, task, stage))
    return made


def done(world: World) -> list[str]:
    """Return the machines on which tasks ran, in order, without the task that writes the cluster's record."""
    return [name for name, _ in world.worked if name != "kept"]
