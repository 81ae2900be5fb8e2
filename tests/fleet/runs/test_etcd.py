"""Dedicated etcd machines in a fleet: membership, the first member, member URLs and removal."""

from __future__ import annotations

import contextlib
import dataclasses
import threading
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.cluster.etcd import dedicated
from kubeboot.cluster.machine import cluster_access
from kubeboot.cluster.options import WorkloadOptions
from kubeboot.cluster.workloads.guard import WorkloadGuard
from kubeboot.components.etcd import local_member
from kubeboot.components.etcd.etcd_machine import DESCRIPTION
from kubeboot.components.node.leave import MEMBER_OUTAGE
from kubeboot.components.node.server_clients import CheckedClients
from kubeboot.config.etcd_access import EtcdInvitation
from kubeboot.config.spec import ClusterSpec, Etcd, ExternalEtcd
from kubeboot.engine import journal
from kubeboot.engine.events import HostFinished
from kubeboot.engine.step import Drift, Ok, View
from kubeboot.engine.values import Values
from kubeboot.fleet.access.connect import ConnectResult, SshDialler
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.runs import etcd as fleet_etcd
from kubeboot.fleet.runs import hooks
from kubeboot.fleet.runs.etcd import EtcdMachines
from kubeboot.fleet.runs.execute import TaskRunner
from kubeboot.fleet.runs.tasks import Task
from kubeboot.host.model import Facts
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.clients.api import NoApi
from kubeboot.operations.remove import leaving
from kubeboot.operations.remove.leaving import Departure
from tests.fakes import tls
from tests.fakes.api import FakeApi
from tests.fakes.entries import File
from tests.fakes.etcd import FakeEtcd, manifest, member
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

CA = tls.authority("etcd-ca")
INVITED = EtcdInvitation(("https://192.0.2.11:2379",), CA.certificate, CA.key, ClusterSpec())
NAMES = ("cp-1", "cp-2", "cp-3")
"""The names that the fake etcd gives its members."""
REMOVAL = Drift("remove the etcd member cp-2", "remove", outage=MEMBER_OUTAGE)
ETCD = frozenset({"etcd"})
INVENTORY = Inventory("hosts", tuple(Machine(name, ETCD) for name in NAMES))  # type: ignore[arg-type]


def machine(name: str, described: bool = False) -> ConnectedMachine:
    host = FakeHost(name)
    if described:
        host.files[DESCRIPTION] = File(b"{}")
    return ConnectedMachine(Machine(name, ETCD), host, Facts(name))  # type: ignore[arg-type]


def crew(*described: str, lost: tuple[str, ...] = ()) -> ConnectResult:
    there = tuple(machine(name, name in described) for name in NAMES if name not in lost)
    return ConnectResult(there, {name: errors.Unreachable(f"{name}: no answer") for name in lost})


@pytest.fixture
def silent(monkeypatch: pytest.MonkeyPatch) -> None:
    def invitation(view: object, dialler: object) -> EtcdInvitation:
        raise errors.Unreachable("etcd does not answer")

    monkeypatch.setattr(dedicated, "create_invitation", invitation)


def test_discovery_returns_none_without_dedicated_etcd_machines() -> None:
    assert (
        fleet_etcd.discover(Inventory("x", (Machine("w", frozenset({"worker"})),)), ConnectResult((), {}))
        is None
    )


def test_the_first_etcd_machine_in_the_inventory_bootstraps_etcd(silent: None) -> None:
    found = fleet_etcd.discover(INVENTORY, crew())
    assert found is not None and (found.first.name, found.members, found.invitation) == (
        "cp-1",
        frozenset(),
        None,
    )
    with pytest.raises(errors.Unreachable, match="cp-1: no answer"):
        fleet_etcd.discover(INVENTORY, crew(lost=("cp-1",)))


def test_the_machine_that_started_the_bootstrap_resumes_it(silent: None) -> None:
    found = fleet_etcd.discover(INVENTORY, crew("cp-2"))
    assert found is not None and found.first.name == "cp-2" and found.invitation is None


def test_no_second_etcd_cluster_is_created_while_the_first_does_not_respond(silent: None) -> None:
    with pytest.raises(errors.Unreachable) as raised:
        fleet_etcd.discover(INVENTORY, crew("cp-1", "cp-2"))
    assert raised.value.reason == "KB_ETCD_SILENT"


def test_any_member_that_responds_can_add_new_members(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dedicated, "create_invitation", lambda see, dialler: INVITED)
    found = fleet_etcd.discover(INVENTORY, crew("cp-2", "cp-3", lost=("cp-1",)))
    assert found is not None and found.first.name == "cp-2" and found.members == {"cp-2", "cp-3"}
    assert set(found.client_files) == {"external-etcd-ca.crt", "external-etcd.crt", "external-etcd.key"}
    assert found.client_files["external-etcd-ca.crt"] == CA.certificate


@pytest.fixture
def etcd(monkeypatch: pytest.MonkeyPatch) -> FakeEtcd:
    made = FakeEtcd(member(1), member(2), member(3, learner=True))
    monkeypatch.setattr(cluster_access, "connect_etcd", lambda *_, **__: made)
    return made


def machines() -> EtcdMachines:
    return EtcdMachines(machine("cp-1"), frozenset(NAMES), SshDialler({}), INVITED)


def urls(spec: ClusterSpec) -> tuple[str, ...]:
    assert spec.etcd.external is not None
    return spec.etcd.external.endpoints


def test_control_planes_get_the_urls_of_remaining_voters_and_joining_members(etcd: FakeEtcd) -> None:
    spec, first, second = ClusterSpec(), "https://192.0.2.11:2379", "https://192.0.2.12:2379"
    assert urls(machines().with_member_urls(spec, spec, (), ())) == (first, second)
    assert urls(machines().with_member_urls(spec, spec, ["192.0.2.14"], ["cp-1"])) == (
        second,
        "https://192.0.2.14:2379",
    )
    there = ClusterSpec(etcd=Etcd(external=ExternalEtcd(endpoints=(second, first))))
    assert urls(machines().with_member_urls(spec, there, (), ())) == (second, first)


def test_control_planes_get_the_new_url_of_a_member_that_has_moved(
    monkeypatch: pytest.MonkeyPatch, etcd: FakeEtcd
) -> None:
    """The address of cp-1 has changed, so it does not respond, and another member adds new members."""
    invited = dataclasses.replace(INVITED, endpoints=("https://192.0.2.11:2379", "https://192.0.2.12:2379"))
    monkeypatch.setattr(dedicated, "create_invitation", lambda see, dialler: invited)
    moved = machine("cp-1", described=True)
    moved.host.write(local_member.manifest_path("etcd"), manifest("registry.k8s.io/etcd:3.7.3-0"))  # type: ignore[attr-defined]
    entry = dataclasses.replace(moved.entry, address="192.0.2.61")
    there = (dataclasses.replace(moved, entry=entry), machine("cp-2", described=True))
    found = fleet_etcd.discover(INVENTORY, ConnectResult(there, {}))
    assert found is not None and found.invitation is not None
    assert found.invitation.endpoints == ("https://192.0.2.12:2379",)
    spec = found.with_member_urls(ClusterSpec(), ClusterSpec(), (), ())
    assert urls(spec) == ("https://192.0.2.61:2379", "https://192.0.2.12:2379")


def fleet_run(etcd: EtcdMachines | None) -> Any:
    """Return the parts of a run that the removal of an etcd machine uses."""
    guard = WorkloadGuard(FakeApi(), "up", WorkloadOptions(), lambda event: None)
    return SimpleNamespace(
        etcd=etcd,
        runner=TaskRunner(lambda event: None, threading.Event()),
        factory=SimpleNamespace(hooks=hooks.Hooks(INVENTORY, lambda event: None)),
        disruptions=SimpleNamespace(guard=guard),
        options=SimpleNamespace(force_unmount=False, ignore_preflight=frozenset()),
    )


def test_a_member_is_removed_from_etcd_by_name_before_it_is_reset(etcd: FakeEtcd) -> None:
    departure = Departure(Machine("cp-2", ETCD), machine("cp-2"))
    (task,) = leaving.leave_tasks(fleet_run(machines()), None, departure)  # type: ignore[arg-type]
    (step,) = task.plan.steps
    see = View(task.machine.host, NoApi(), task.access.etcd)
    assert step.check(see, Values()) == REMOVAL
    assert task.name == "cp-1"


def departs(
    monkeypatch: pytest.MonkeyPatch, etcd: EtcdMachines | None, locked: bool = False
) -> tuple[list[str], HostFinished, list[str]]:
    """Remove cp-2. Return the commands that ran, the result, and the sequence of locks and stages."""
    worked, held, host = [], [], FakeHost("cp-2")

    @contextlib.contextmanager
    def lock(path: str, holder: object) -> Iterator[None]:
        if locked:
            raise errors.Occupied("cp-2 is busy")
        held.append(path)
        yield
        held.append("free")

    def run(self: TaskRunner, task: Task, stage: str) -> HostFinished:
        worked.append(task.plan.command)
        held.append(stage)
        return HostFinished(task.name, "changed", changed=1)

    monkeypatch.setattr(host, "lock", lock)
    monkeypatch.setattr(TaskRunner, "run", run)
    leaver = Machine("cp-2", ETCD)
    who = ConnectedMachine(leaver, host, host.facts())
    end = leaving.remove_machine(fleet_run(etcd), None, Departure(leaver, who), CheckedClients)  # type: ignore[arg-type]
    return worked, end, held


@pytest.mark.parametrize("etcd", [None, EtcdMachines(machine("cp-1"), frozenset({"cp-1"}), SshDialler({}))])
def test_a_machine_that_cannot_leave_etcd_is_not_reset(
    monkeypatch: pytest.MonkeyPatch, etcd: EtcdMachines | None
) -> None:
    worked, end, _ = departs(monkeypatch, etcd)
    assert worked == [] and (end.state, end.reason) == ("failed", "KB_ETCD_SILENT")


def test_a_machine_is_locked_from_before_it_leaves_etcd_until_it_is_reset(
    monkeypatch: pytest.MonkeyPatch, etcd: FakeEtcd
) -> None:
    worked, end, held = departs(monkeypatch, machines())
    assert worked[1:] == ["reset"] and end.state == "changed"
    assert held == [journal.LOCK, "leaving etcd", held[2], "free"]


def test_a_machine_locked_by_another_run_is_not_removed(
    monkeypatch: pytest.MonkeyPatch, etcd: FakeEtcd
) -> None:
    worked, end, _ = departs(monkeypatch, machines(), locked=True)
    assert worked == [] and (end.state, end.reason) == ("failed", errors.Occupied.reason)


def test_a_member_with_another_name_is_removed_by_address_only_if_it_is_down(etcd: FakeEtcd) -> None:
    gone = Machine("old", ETCD, address="192.0.2.12")
    (task,) = leaving.leave_tasks(fleet_run(machines()), None, Departure(gone, None))  # type: ignore[arg-type]
    assert task.plan.steps[0].check(View(task.machine.host, NoApi(), etcd), Values()) == Ok()
    etcd.down = {"cp-2"}
    (task,) = leaving.leave_tasks(fleet_run(machines()), None, Departure(gone, None))  # type: ignore[arg-type]
    see = View(task.machine.host, NoApi(), task.access.etcd)
    assert task.plan.steps[0].check(see, Values()) == REMOVAL
