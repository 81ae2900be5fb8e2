"""Control planes whose address has changed: how `up` finds and orders them, and what it refuses."""

from __future__ import annotations

import dataclasses
from types import SimpleNamespace
from typing import Any, cast

import pytest

from kubeboot.base import errors
from kubeboot.cluster.setup import moved_machine
from kubeboot.components.etcd import local_member, moved_members
from kubeboot.components.load_balancer.haproxy import CONFIG
from kubeboot.config.node import NodeSettings
from kubeboot.engine import journal
from kubeboot.engine.events import StepFinished
from kubeboot.engine.plan import Plan
from kubeboot.fleet.access.connect import ConnectResult
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import discover, machine_state
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.discovery.machine_state import ControlPlaneState
from kubeboot.fleet.discovery.moved_together import MovedTogether
from kubeboot.fleet.discovery.survey import Survey
from kubeboot.fleet.runs import machine_changes, moves
from kubeboot.fleet.runs.disruptions import Disruptions
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host.model import Facts, Nic
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.etcd import etcd_snapshot
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.operations.up import update
from kubeboot.preflight.model import ClusterToJoin
from kubeboot.steps.restarts import API_SERVER
from tests.fakes.etcd import log_of, manifest, member
from tests.fakes.fleet import PLANES, World
from tests.fakes.host import FakeHost
from tests.fakes.world import empty_database

OLD, NEW = "10.0.0.11", "10.0.0.61"
PLANE = frozenset({"control_plane"})


def machine(name: str = "cp-1", address: str = NEW, *servers: str) -> ConnectedMachine:
    host: Any = FakeHost(name)
    manifest = f"spec: {{containers: [{{command: [kube-apiserver, --advertise-address={OLD}]}}]}}\n"
    host.write(API_SERVER, manifest.encode())
    host.write(CONFIG, "".join(f"    server {each}:6443 {each}:6443\n" for each in servers).encode())
    facts = Facts(name, nics=(Nic("eth0", (f"{address}/24",)),), machine_id=f"id-{name}", joined=True)
    return ConnectedMachine(Machine(name, PLANE, address=address), host, facts)


def evaluate(*machines: ConnectedMachine) -> discover.Discovery:
    """No API server responds. A single control plane has etcd data, and an etcd machine has none."""
    plane, connected = machines[0], ConnectResult(machines, {})
    if len(machines) == 1:
        plane.host.write("/var/lib/etcd/member/wal/0-0.wal", log_of(1))
        plane.host.write("/var/lib/etcd/member/snap/db", empty_database())
    plane.host.write(journal.PATH, b'{"run": "init"}\n')
    survey = Survey(Inventory("hosts.ini", tuple(each.entry for each in machines)), connected)
    state = machine_state.read_control_plane(plane)
    state = dataclasses.replace(
        state, announced=state.announced if len(machines) == 1 else plane.entry.address
    )
    return discover._without_api(survey, connected, [state], dict, corrected=False)


def task(name: str, *former: str) -> Task:
    node, plan = NodeSettings(name, NEW, "control_plane"), Plan("join", "", ())
    return Task(machine(name), name, plan, NoApi(), node=node, is_member=True, former_addresses=former)


def test_the_only_control_plane_is_found_at_its_new_address() -> None:
    found = evaluate(machine("cp-1", NEW, OLD, NEW))
    assert (found.cluster, found.lead.name, found.moved) == (None, "cp-1", {OLD: NEW})
    assert evaluate(machine("cp-1", OLD, OLD, "10.0.0.12")).moved == {}


def test_one_moved_control_plane_of_several_is_not_corrected_without_quorum() -> None:
    with pytest.raises(errors.Unreachable) as refused:
        evaluate(machine("cp-1", NEW, OLD, "10.0.0.12", "10.0.0.13"))
    assert refused.value.reason == "KB_ETCD_QUORUM"
    assert "cp-1 (10.0.0.11 → 10.0.0.61)" in refused.value.message
    assert "(10.0.0.12, 10.0.0.13)" in refused.value.message
    assert "`sudo kubeboot etcd recover` on cp-1" in str(refused.value.hint)


@pytest.mark.parametrize(("count", "refused"), [(3, True), (1, False)])
def test_the_etcd_data_determines_whether_there_are_other_members(
    count: int, refused: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """haproxy may not list new members yet, or may still list removed ones."""
    plane = machine("cp-1", NEW, OLD) if refused else machine("cp-1", NEW, OLD, "10.0.0.12")
    text = manifest("registry.k8s.io/etcd:3.7.3-0").replace(b"192.0.2.11", OLD.encode())
    plane.host.write(local_member.manifest_path("etcd"), text)
    members = tuple(member(number) for number in range(1, count + 1))
    monkeypatch.setattr(etcd_snapshot, "read_membership", lambda *_: etcd_snapshot.Membership(7, members))
    if refused:
        with pytest.raises(MovedTogether, match=r"planes \(192\.0\.2\.12, 192\.0\.2\.13"):
            evaluate(plane)
    else:
        assert evaluate(plane).moved == {OLD: NEW}


@pytest.mark.parametrize(("address", "reason"), [(NEW, "KB_ETCD_QUORUM"), (OLD, "KB_ETCD_DATA_MISSING")])
def test_without_an_api_server_moved_etcd_machines_are_detected(address: str, reason: str) -> None:
    plane, etcd = machine("cp-1", "10.0.0.12"), machine("e-1", address)
    etcd.host.remove(API_SERVER)
    text = manifest("registry.k8s.io/etcd:3.7.3-0").replace(b"192.0.2.11", OLD.encode())
    etcd.host.write(local_member.manifest_path("etcd"), text)
    etcd = dataclasses.replace(etcd, entry=Machine("e-1", frozenset({"etcd"}), address=address))
    with pytest.raises(errors.KubebootError) as refused:
        evaluate(plane, etcd)
    assert refused.value.reason == reason
    if isinstance(refused.value, MovedTogether):  # killed between two corrections; all use the new address
        etcd.host.write(local_member.manifest_path("etcd"), text.replace(OLD.encode(), NEW.encode()))
        etcd.host.write(moved_members.UNIT_FILE, b"")
        with pytest.raises(MovedTogether, match="interrupted"):
            evaluate(plane, etcd)
        assert "e-1 (10.0.0.11 → 10.0.0.61)" in refused.value.message
        assert [s.machine.name for s in (*refused.value.states, *refused.value.clients)] == ["e-1", "cp-1"]


@pytest.mark.parametrize(
    ("node", "moved", "former"),
    [((OLD,), {}, (OLD,)), ((NEW,), {OLD: NEW}, (OLD,)), ((NEW,), {"10.0.0.12": "10.0.0.62"}, ())],
)
def test_a_move_is_detected_from_the_node_or_api_server_address(
    node: tuple[str, ...], moved: dict[str, str], former: tuple[str, ...]
) -> None:
    peers = (NodeInfo("cp-1", "id-cp-1", addresses=node, control_plane=True),)
    cluster: Any = SimpleNamespace(surroundings=SimpleNamespace(peers=peers), moved=moved)
    cluster.node_of = lambda facts: Cluster.node_of(cluster, facts)
    assert Cluster.former_addresses(cluster, machine().facts) == former


def test_machines_that_have_moved_are_changed_first() -> None:
    changes = {name: task(name, *former) for name, former in {"cp-1": (), "cp-2": (), "cp-3": (OLD,)}.items()}
    lead: Any = SimpleNamespace(lead=SimpleNamespace(name="cp-2"))
    waves = update._waves(lead, changes, {}, (), Disruptions(cast(Any, None), cast(Any, None), "cp-2"), {})
    assert [[each.name for each in wave] for wave in waves] == [["cp-3"], ["cp-2"], ["cp-1"]]


def test_a_control_plane_without_an_api_server_has_no_advertise_address() -> None:
    reached = machine()
    reached.host.remove(API_SERVER)
    assert isinstance(found := machine_state.read_control_plane(reached), ControlPlaneState)
    assert found.announced == ""


@pytest.mark.parametrize(("owner_at", "claims"), [("10.0.0.21", ()), (NEW, (NEW,))])
def test_a_node_claims_an_address_only_while_its_machine_has_it(
    owner_at: str, claims: tuple[str, ...]
) -> None:
    """w-2 is also in the inventory, and has either swapped addresses with cp-1 or kept its address."""
    owner = machine("w-2", owner_at)
    peers = (NodeInfo("cp-1", "id-cp-1", addresses=(OLD,)), NodeInfo("w-2", "id-w-2", addresses=(NEW,)))
    cluster = Cluster(
        owner,
        cast(Any, None),
        {"ca.crt": b""},
        discover.SshDialler({}),
        cast(Any, None),
        ClusterToJoin(peers),
    )
    connector: Any = SimpleNamespace(
        connect_all=lambda machines: ConnectResult(tuple(owner for m in machines if m.name == "w-2"), {})
    )
    inventory = Inventory("hosts.ini", (machine().entry, owner.entry))
    found = moves.after_move(task("cp-1", OLD), cluster, inventory, connector)
    assert [peer.addresses for peer in found.surroundings.peers] == [(OLD,), claims]


def test_a_conflict_in_etcd_is_refused_before_other_steps_run() -> None:
    found = StepFinished("etcd/learner", "cp-1", "", "blocked", 0.0, 0.0, "the member cp-3 is there")
    with pytest.raises(errors.Occupied, match="the member cp-3 is there; nothing was changed"):
        moves.require_no_conflict([found])
    moves.require_no_conflict([dataclasses.replace(found, state="drift")])


def test_the_address_of_a_cloned_machine_is_not_stored(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(run: FleetRun, task: Task, cluster: object) -> None:
        if task.name == "w-1":
            raise errors.Occupied("it is a copy", reason=moved_machine.IS_COPY)

    world.members |= {*PLANES, "w-1", "w-2"}
    world.dirty |= {"w-2"}
    world.up(*PLANES, "w-1", "w-2")
    assert ("kept", "finishing") in world.worked
    world.worked.clear()
    monkeypatch.setattr(machine_changes, "_check_identity", refuse)
    assert world.states(world.up(*PLANES, "w-1", "w-2"))["w-1"] == "failed"
    assert ("kept", "finishing") not in world.worked
