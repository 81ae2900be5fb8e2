"""Finding the Node of a machine that was removed from the inventory, and never another machine's Node."""

from __future__ import annotations

import dataclasses
import datetime
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.cluster.machine.affiliation import KnownCluster
from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.access.connect import ConnectResult
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery import departed, members, record
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.discovery.members import Members
from kubeboot.host.model import Facts, Nic
from kubeboot.inventory.model import Access, Inventory, Machine
from kubeboot.kube.objects import cluster as kube_cluster
from tests.fakes import pauses
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost

WORKER = frozenset({"worker"})
NODES = (
    kube_cluster.NodeInfo("ip-10-0-0-1", "id-1", addresses=("10.0.0.1",)),
    kube_cluster.NodeInfo("w-2", "id-2", addresses=("2001:db8::2",)),
    kube_cluster.NodeInfo("bare", "id-3"),
)


@dataclasses.dataclass(frozen=True)
class Around:
    peers: tuple[kube_cluster.NodeInfo, ...] = NODES


@dataclasses.dataclass(frozen=True)
class There:
    """A cluster of three Nodes, of which those named are ready."""

    api: FakeApi
    surroundings: Around = Around()

    known = KnownCluster("", b"", frozenset())
    node_of = Cluster.node_of
    heartbeats = Cluster.heartbeats


def cluster(*ready: str) -> Any:
    api = FakeApi()
    for name in ready:
        status = {"conditions": [{"type": "Ready", "status": "True"}]}
        api.put({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": status})
    return There(api)


def of(name: str, address: str | None = None, host: str | None = None, *, ready: tuple[str, ...] = ()) -> str:
    return departed.find_node(cluster(*ready), Machine(name, WORKER, Access(host=host), address), None).name


def renew(api: FakeApi, node: str, seconds: float) -> None:
    time = datetime.datetime.fromtimestamp(seconds // 10 * 10, datetime.UTC)
    meta, spec = {"name": node, "namespace": "kube-node-lease"}, {"renewTime": time.isoformat()}
    api.put({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": meta, "spec": spec})


@pytest.mark.parametrize("skew", [-3600, -50, 0, 50, 3600])
@pytest.mark.parametrize("is_gone", [True, False])
def test_a_ready_node_is_down_if_its_lease_does_not_change_whatever_its_clock_shows(
    skew: int, is_gone: bool
) -> None:
    """This happens after an etcd recovery, when the status of the Nodes has not been updated yet."""
    found, now = cluster("ip-10-0-0-1"), 1.8e9
    found.api.time = now
    renew(found.api, "ip-10-0-0-1", now + skew)
    machine = Machine("ip-10-0-0-1", WORKER, address="10.0.0.1")
    with pauses.skipped() as clock:
        if is_gone:
            assert departed.find_node(found, machine, None).name == "ip-10-0-0-1"
            return
        clock.during = lambda _: renew(found.api, "ip-10-0-0-1", now + skew + clock.seconds)
        with pytest.raises(errors.KubebootError, match="cannot be determined"):
            departed.find_node(found, machine, None)
        assert clock.seconds <= 11


def test_doubtful_nodes_share_one_wait_and_one_that_is_not_ready_needs_none() -> None:
    names = [f"w-{n}" for n in range(30)]
    found, alive = cluster(*names), names[::2]
    for name in (*names, "lost"):
        renew(found.api, name, 0)
    with pauses.skipped() as clock:
        assert not found.heartbeats.is_reporting("lost") and not clock.seconds
        clock.during = lambda _: [renew(found.api, name, clock.seconds) for name in alive]
        assert list(filter(found.heartbeats.is_reporting, names)) == alive
        assert 20 <= clock.seconds < 25


def test_a_dead_machine_is_matched_to_a_node_by_address_regardless_of_name() -> None:
    assert of("w-1", "10.0.0.1") == "ip-10-0-0-1"
    assert of("w-1", host="10.0.0.1") == "ip-10-0-0-1"
    assert of("x", "2001:0db8:0::2") == "w-2"


def test_a_reachable_machine_is_matched_to_a_node_by_machine_id() -> None:
    host: Any = FakeHost("w-2")
    reached = ConnectedMachine(Machine("w-2", WORKER), host, Facts("w-2", machine_id="id-1", joined=True))
    assert departed.find_node(cluster(), reached.entry, reached) is NODES[0]


@pytest.mark.parametrize(
    ("facts", "whose_id"),
    [
        (Facts("w-9", machine_id="id-1"), None),
        (Facts("w-9", machine_id="id-1", nics=(Nic("eth0", ("10.0.0.1/24",)),)), NODES[0]),
        (Facts("w-9", machine_id="id-1", joined=True), NODES[0]),
        (Facts("w-9"), None),
    ],
    ids=["a clone", "its address", "its kubelet", "no id"],
)
def test_a_clone_is_not_the_machine_that_it_was_cloned_from(
    facts: Facts, whose_id: kube_cluster.NodeInfo | None
) -> None:
    assert cluster().node_of(facts) is whose_id


def test_a_node_is_matched_by_name_if_nothing_contradicts_the_match() -> None:
    assert of("w-2", host="w2.example.org") == "w-2"
    assert of("bare", "10.0.0.3") == "bare"


@pytest.mark.parametrize(
    ("name", "address", "ready"),
    [("w-2", "10.0.0.9", ()), ("w-2", None, ("w-2",)), ("w-9", None, ())],
    ids=["another one's name", "that one is well", "no such Node"],
)
def test_an_ambiguous_match_is_refused_to_protect_another_machines_node(
    name: str, address: str | None, ready: tuple[str, ...]
) -> None:
    with pytest.raises(errors.KubebootError) as raised:
        of(name, address, ready=ready)
    assert raised.value.reason == "KB_WHICH_NODE" and name in raised.value.message


def test_a_machine_whose_node_is_already_deleted_keeps_its_address_for_etcd_removal() -> None:
    found = departed.find_node(cluster(), Machine("w-9", WORKER, address="10.0.0.9"), None)
    assert (found.name, found.addresses) == ("w-9", ("10.0.0.9",))


def test_another_machine_that_now_has_the_address_is_not_removed_instead() -> None:
    """w-1 no longer exists, and another machine was created at its address."""
    found = departed.find_node(cluster("ip-10-0-0-1"), Machine("w-1", WORKER, address="10.0.0.1"), None)
    assert (found.name, found.addresses) == ("w-1", ())


class Reached:
    """A fake connector whose machines report the given machine IDs, by name."""

    def __init__(self, **ids: str) -> None:
        self._ids = ids

    def connect_all(self, machines: Iterable[Machine]) -> ConnectResult:
        return ConnectResult(
            tuple(reached(m, self._ids[m.name]) for m in machines if m.name in self._ids), {}
        )


def reached(machine: Machine, machine_id: str, *, joined: bool = True) -> ConnectedMachine:
    facts = Facts(machine.name, machine_id=machine_id, joined=joined)
    return ConnectedMachine(machine, FakeHost(machine.name, facts), facts)


PLANES = (
    kube_cluster.NodeInfo("cp-1", "id-1", addresses=("10.0.0.1",), control_plane=True),
    kube_cluster.NodeInfo("cp-2", "id-2", addresses=("10.0.0.2",), control_plane=True),
)


def of_planes() -> Any:
    return dataclasses.replace(cluster(), surroundings=Around(PLANES))


def read_members() -> members.Members:
    return members.read(FakeApi(), ClusterSpec(), None, PLANES)


def test_a_worker_at_a_control_planes_address_is_demoted_only_if_it_is_that_machine() -> None:
    """Either cp-2 is powered off and w-9 has its address, or w-9 is cp-2 under another name."""
    worker = Machine("w-9", WORKER, address="10.0.0.2")
    for machine_id, demoted in (("id-9", ()), ("id-2", (worker,))):
        assert (
            departed.find_demoted(of_planes(), Members(), (worker,), Reached(**{"w-9": machine_id}))
            == demoted
        )  # type: ignore[arg-type]
    assert departed.find_demoted(of_planes(), Members(), (worker,), Reached()) == (), "it does not answer"  # type: ignore[arg-type]


def test_a_machine_counts_as_removed_even_if_another_one_has_its_address(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    stored = Machine("cp-2", frozenset({"control_plane"}), address="10.0.0.2")
    monkeypatch.setattr(record, "read_machines", lambda api: (stored,))
    heir = dataclasses.replace(stored, name="cp-4")
    for machine_id, removed in (("id-4", (stored,)), ("id-2", ())):
        way: Any = Reached(**{"cp-4": machine_id})
        assert departed.find_removed(of_planes(), read_members(), Inventory("hosts", (heir,)), way) == removed


def test_a_machine_named_after_its_address_is_not_removed_when_the_address_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    stored = Machine("10.0.0.2", frozenset({"control_plane"}), address="10.0.0.2")
    monkeypatch.setattr(record, "read_machines", lambda api: (stored,))
    listed = dataclasses.replace(stored, name="10.0.0.62", address="10.0.0.62")
    for machine_id, removed in (("id-2", ()), ("id-9", (stored,))):
        way: Any = Reached(**{"10.0.0.62": machine_id})
        assert (
            departed.find_removed(of_planes(), read_members(), Inventory("hosts", (listed,)), way) == removed
        )


@pytest.mark.parametrize(
    ("machine_id", "joined", "same"),
    [("id-2", True, True), ("id-1", True, False), ("id-9", False, False)],
    ids=["itself", "cp-1", "a new machine"],
)
def test_the_machine_at_a_removed_machines_address_is_reset_only_if_it_is_the_same(
    machine_id: str, joined: bool, same: bool
) -> None:
    there = reached(Machine("cp-2", WORKER, address="10.0.0.2"), machine_id, joined=joined)
    assert departed.is_still_there(of_planes(), there, Inventory("hosts", (Machine("cp-1", WORKER),))) is same


@pytest.mark.parametrize(
    "called",
    [
        Machine("node1", WORKER, address="10.0.0.1"),
        Machine("node1", WORKER, Access(host="10.0.0.1")),
        Machine("node1", WORKER, Access(host="node1.example.org"), node_name="ip-10-0-0-1"),
        Machine("first", WORKER),
    ],
)
def test_a_machine_with_a_different_name_in_another_inventory_is_not_removed(called: Machine) -> None:
    known = (Machine("first", WORKER, address="10.0.0.1"), Machine("w-2", WORKER, Access(host="w-2.example")))
    assert departed.not_in_inventory(cluster(), known, Inventory("hosts.ini", (called,))) == known[1:]


def test_machines_that_share_the_loopback_address_are_distinguished() -> None:
    one, two = (Machine(name, WORKER, Access(host="127.0.0.1")) for name in ("vm-1", "vm-2"))
    assert departed.not_in_inventory(cluster(), (one, two), Inventory("hosts.ini", (one,))) == (two,)


class Way:
    """A fake connector that connects immediately. Machines without facts are unreachable."""

    def __init__(self, **facts: Facts) -> None:
        self._facts = facts

    def connect_and_read(
        self, machine: Machine, look: Callable[[ConnectedMachine], object]
    ) -> Future[object]:
        done: Future[object] = Future()
        if machine.name in self._facts:
            facts = self._facts[machine.name]
            done.set_result(look(ConnectedMachine(machine, FakeHost(machine.name, facts), facts)))
        else:
            done.set_exception(errors.Unreachable("no answer"))
        return done


def refused_names(way: Way, there: Any, *names: str) -> list[str]:
    machines = tuple(Machine(name, WORKER) for name in names)
    try:
        departed.require_node_names(there, Inventory("hosts", machines, ansible_path="hosts"), machines, way)  # type: ignore[arg-type]
    except errors.ConfigInvalid as error:
        assert error.reason == "KB_INVENTORY"
        return str(error.output).splitlines()
    return []


def test_all_invalid_names_for_new_nodes_are_reported_together() -> None:
    said = refused_names(Way(web_1=Facts("a", machine_id="new")), None, "web_1", "w-1", "web_2")
    assert [line.partition(":")[0] for line in said] == ["web_1", "web_2"]
    assert all("set kube_override_hostname" in line for line in said)


def test_a_machine_that_is_already_a_node_may_have_any_inventory_name() -> None:
    known = Facts("a", machine_id="id-1", nics=(Nic("eth0", ("10.0.0.1/24",)),))
    assert refused_names(Way(web_1=known), cluster(), "web_1") == []
    both = Way(web_1=known, web_2=Facts("b", machine_id="new"))
    assert [line[:6] for line in refused_names(both, cluster(), "web_1", "web_2")] == ["web_2:"]


def test_a_removed_machine_is_identified_by_its_stored_node_name() -> None:
    gone = Machine("web_1", WORKER, node_name="w-2", address="2001:db8::9")
    assert members.node_name(gone) == "w-2"
