"""Joining and leaving an in-memory etcd: no voting member is ever unreachable, and reruns converge."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator

import pytest

from kubeboot.artifacts.api import Catalog, Image
from kubeboot.base import errors, yaml_text
from kubeboot.components.etcd import joining_member, learner
from kubeboot.components.node.leave import LeaveEtcd
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Blocked, Drift, Later, Ok, Step, Target
from kubeboot.engine.values import Values
from kubeboot.host.model import Facts, Nic
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.etcd.etcd_api import Member
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.operations.remove.remove_node import find_removed_node
from tests.fakes import pauses
from tests.fakes.api import FakeApi
from tests.fakes.entries import Dir
from tests.fakes.etcd import FakeEtcd, log_of, manifest, member
from tests.fakes.host import FakeHost
from tests.fakes.world import said_ready

pytestmark = pytest.mark.sim

NODE = NodeSettings("cp-2", "192.0.2.12", "control_plane")
CATALOG = Catalog("v1.37.3", "amd64", (), (Image("etcd", "registry.k8s.io/etcd:1", "sha256:0"),))
STEPS = {step.id: step for step in joining_member.steps(ClusterSpec(), NODE, CATALOG)}
MANIFEST = "/etc/kubernetes/manifests/etcd.yaml"
PEER = "https://192.0.2.12:2380"


@pytest.fixture(autouse=True)
def clock() -> Iterator[pauses.Pauses]:
    with pauses.skipped() as made:
        yield made


def on(etcd: FakeEtcd, host: FakeHost | None = None) -> Target:
    return Target(host or FakeHost("cp-2"), NoApi(), etcd)


def step(name: str) -> Step:
    if isinstance(STEPS[name], learner.AddLearner):
        pauses.call_in_each(_waited)
    return STEPS[name]


def _waited(seconds: float) -> None:
    raise TimeoutError("it waits")


def data(host: FakeHost) -> FakeHost:
    host.dirs["/var/lib/etcd/member"] = Dir()
    return host


def of_member(number: int) -> FakeHost:
    """Return a machine with the data of this member."""
    host = FakeHost("cp-2")
    host.write("/var/lib/etcd/member/wal/0000000000000000-0000000000000000.wal", log_of(number))
    host.write(MANIFEST, manifest("registry.k8s.io/etcd:1").replace(b"cp-1", b"cp-2"))
    return host


def members(etcd: FakeEtcd) -> Values:
    vals = Values()
    vals.put(learner.MEMBERS, etcd.members())
    return vals


def command(host: FakeHost) -> dict[str, str]:
    words = yaml_text.load(host.files[MANIFEST].data)["spec"]["containers"][0]["command"]
    return dict(word.removeprefix("--").partition("=")[::2] for word in words)


def test_the_order_keeps_voters_reachable() -> None:
    after = {name: found.requires for name, found in STEPS.items()}
    assert "pki/" in after["etcd/turn"] and "etcd/turn" in after["etcd/learner"]
    assert "etcd/learner" in after["etcd/manifest"]
    assert {"etcd/manifest", "kubelet/service"} <= after["etcd/started"]
    assert "etcd/started" in after["etcd/promoted"]
    assert "etcd/promoted" in after["etcd/serves"]


@pytest.mark.parametrize("lost", [False, True])
def test_a_new_machine_is_added_as_a_learner_once_even_if_the_response_is_lost(lost: bool) -> None:
    etcd = FakeEtcd(member(1))
    etcd.lost = lost
    adds = step("etcd/learner")
    assert isinstance(adds.check(on(etcd).view, Values()), Drift)
    adds.apply(on(etcd), Values())
    adds.apply(on(etcd), Values())
    assert etcd.changes == [f"add {PEER}"]
    assert adds.check(on(etcd).view, Values()) == Ok()


def test_only_one_learner_joins_at_a_time_and_the_lock_is_released_while_waiting() -> None:
    etcd = FakeEtcd(member(1), member(3, learner=True))
    assert isinstance(step("etcd/turn").check(on(etcd).view, Values()), Drift)
    with pytest.raises(TimeoutError):
        step("etcd/learner").apply(on(etcd), Values())
    assert (etcd.changes, etcd.held) == ([], 0)


def test_a_wiped_machine_replaces_its_own_member() -> None:
    etcd = FakeEtcd(member(1), member(2), member(3))
    etcd.down = {"cp-2"}
    adds = step("etcd/learner")
    assert isinstance(adds.check(on(etcd).view, Values()), Drift)
    adds.apply(on(etcd), Values())
    assert etcd.changes == ["remove cp-2", f"add {PEER}"]


def test_a_member_is_not_replaced_if_the_others_would_lose_quorum() -> None:
    etcd = FakeEtcd(member(1), member(2), member(3))
    etcd.down = {"cp-2", "cp-3"}
    with pytest.raises(errors.KubebootError) as raised:
        step("etcd/learner").apply(on(etcd), Values())
    assert (raised.value.reason, etcd.changes) == ("KB_ETCD_QUORUM", [])


def moved(number: int, host: str) -> Member:
    """Return the member cp-NUMBER at a different address."""
    found = member(number)
    return dataclasses.replace(
        found, peer_urls=(f"https://{host}:2380",), client_urls=(f"https://{host}:2379",)
    )


def test_a_wiped_machine_with_a_new_address_replaces_its_member_too() -> None:
    etcd = FakeEtcd(member(1), moved(2, "192.0.2.99"), member(3))
    etcd.down = {"cp-2"}
    adds = step("etcd/learner")
    found = adds.check(on(etcd).view, Values())
    assert isinstance(found, Drift) and "192.0.2.99" in found.summary
    adds.apply(on(etcd), Values())
    assert etcd.changes == ["remove cp-2", f"add {PEER}"]


def test_another_machine_of_the_same_name_is_left_alone() -> None:
    etcd = FakeEtcd(member(1), moved(2, "192.0.2.99"))
    found = step("etcd/learner").check(on(etcd).view, Values())
    assert isinstance(found, Blocked) and found.reason == "KB_NODE_NAME_TAKEN"


@pytest.mark.parametrize("learner", [False, True])
def test_two_machines_of_one_name_that_join_at_once_do_not_replace_each_other(learner: bool) -> None:
    etcd, adds = FakeEtcd(member(1)), step("etcd/learner")
    assert isinstance(adds.check(on(etcd).view, Values()), Drift)
    etcd.found.append(dataclasses.replace(moved(2, "192.0.2.99"), learner=learner))  # joined after the check
    with pytest.raises(errors.KubebootError) as raised:
        adds.apply(on(etcd), Values())
    assert (raised.value.reason, etcd.changes, etcd.held) == ("KB_NODE_NAME_TAKEN", [], 0)


def test_the_error_names_the_unresponsive_member_that_blocks_a_join(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kubeboot.kube.etcd.etcd_api.retry_until_applied.__defaults__", (0.0,))
    etcd = FakeEtcd(member(1), member(3), member(4))
    etcd.down = {"cp-3"}
    with pytest.raises(errors.KubebootError, match="while cp-3 is not responding") as raised:
        step("etcd/learner").apply(on(etcd), Values())
    assert (raised.value.reason, etcd.changes, etcd.held) == ("KB_ETCD_UNHEALTHY", [], 0)


def test_the_hint_for_a_blocking_learner_is_a_working_node_remove_command() -> None:
    turn = learner.NoOtherLearner(NODE.address)
    for started, whom in ((True, "cp-3"), (False, "192.0.2.13")):
        etcd = FakeEtcd(member(1), member(3, learner=True, started=started))
        assert f"node remove {whom}`" in turn.explain(on(etcd).view)
        machine = find_removed_node(whom, FakeApi(), etcd.members()).identity
        LeaveEtcd(id="leave/etcd", title="", on="@cluster", machine=machine).apply(on(etcd), Values())
        assert etcd.found == [member(1)]


def test_data_of_a_removed_member_is_not_started() -> None:
    found = step("etcd/learner").check(on(FakeEtcd(member(1)), data(FakeHost("cp-2"))).view, Values())
    assert isinstance(found, Blocked) and found.reason == "KB_ETCD_REMOVED"


def test_the_manifest_names_the_real_members_until_etcd_has_data() -> None:
    etcd, host = FakeEtcd(member(1), member(2, learner=True, started=False)), FakeHost("cp-2")
    manifest = step("etcd/manifest")
    assert isinstance(manifest.check(on(etcd, host).view, Values()), Later)
    manifest.apply(on(etcd, host), members(etcd))
    said = command(host)
    assert said["initial-cluster"] == f"cp-1=https://192.0.2.11:2380,cp-2={PEER}"
    assert said["initial-cluster-state"] == "existing"
    more = FakeEtcd(member(1), member(2), member(3))
    assert isinstance(manifest.check(on(more, host).view, members(more)), Drift)
    assert manifest.check(on(more, data(host)).view, members(more)) == Ok()


@pytest.mark.parametrize("lost", [False, True])
def test_a_learner_is_promoted_when_it_is_in_sync(lost: bool) -> None:
    etcd = FakeEtcd(member(1), member(2, learner=True))
    etcd.unsynced, etcd.lost = 3, lost
    promote = step("etcd/promoted")
    assert isinstance(promote.check(on(etcd).view, Values()), Drift)
    promote.apply(on(etcd), Values())
    promote.apply(on(etcd), Values())
    assert etcd.changes == ["promote cp-2"]
    assert promote.check(on(etcd).view, Values()) == Ok()


def reads(status: int) -> FakeHost:
    """Return a machine whose etcd metrics port responds with this status."""
    host = FakeHost("cp-2")
    host.dialers["127.0.0.1", 2381] = lambda: said_ready(status)
    return host


@pytest.mark.parametrize(
    ("learner", "host", "last"),
    [
        (member(2, learner=True, started=False), reads(200), "has not started"),
        (member(2, learner=True), FakeHost("cp-2"), "refused"),
        (member(2, learner=True), reads(503), "status 503"),
        (member(2, learner=True), reads(200), None),
        (member(3), reads(200), "no longer has a member for this machine"),
    ],
)
def test_a_learner_must_be_ready_before_it_is_promoted(
    learner: Member, host: FakeHost, last: str | None
) -> None:
    """etcd still considers a learner in sync if it died after catching up. It must not become a voter."""
    settled = step("etcd/started").settle
    assert settled is not None
    seen = settled.unmet_reason(on(FakeEtcd(member(1), learner), host).view, Values())
    assert seen is None if last is None else last in str(seen)


def test_the_member_counts_as_serving_when_it_responds_to_clients() -> None:
    etcd, settled = FakeEtcd(member(1), member(2)), step("etcd/serves").settle
    etcd.down = {"cp-2"}
    assert settled is not None and settled.unmet_reason(on(etcd).view, Values()) == "connection refused"
    etcd.down = set()
    assert settled.unmet_reason(on(etcd).view, Values()) is None


def leave(name: str, *addresses: str) -> LeaveEtcd:
    machine = MachineIdentity(name, addresses=addresses)
    return LeaveEtcd(id="leave/etcd", title="", on="@cluster", machine=machine)


@pytest.mark.parametrize(
    ("count", "down", "goes"),
    [(3, (), True), (3, (2,), True), (3, (1,), False), (3, (1, 3), False), (2, (), True), (5, (1,), True)],
)
def test_leaving_never_breaks_the_quorum(count: int, down: tuple[int, ...], goes: bool) -> None:
    etcd = FakeEtcd(*(member(n) for n in range(1, count + 1)))
    etcd.down = {f"cp-{n}" for n in down}
    found = leave("cp-2").check(on(etcd).view, Values())
    assert isinstance(found, Drift if goes else Blocked), found
    if goes:
        leave("cp-2").apply(on(etcd), Values())
        assert etcd.changes == ["remove cp-2"]
    else:
        with pytest.raises(errors.KubebootError, match="cannot be removed from etcd now"):
            leave("cp-2").apply(on(etcd), Values())


def test_leaving_does_nothing_for_the_last_member_or_a_non_member() -> None:
    assert leave("cp-1").check(on(FakeEtcd(member(1))).view, Values()) == Ok()
    assert leave("cp-9", "192.0.2.12").check(on(FakeEtcd(member(1), member(2))).view, Values()) == Ok()


def test_a_dead_machines_member_is_found_by_its_name() -> None:
    etcd = FakeEtcd(member(1), member(2), member(3))
    etcd.down = {"cp-3"}
    leave("cp-3").apply(on(etcd), Values())
    assert etcd.changes == ["remove cp-3"]


def test_leaving_is_blocked_when_etcd_does_not_respond() -> None:
    found = leave("cp-2").check(Target(FakeHost("cp-2"), NoApi()).view, Values())
    assert isinstance(found, Blocked) and "--force" in str(found.hint)


def test_a_machine_that_moved_with_its_data_stays_the_same_member() -> None:
    etcd, host = FakeEtcd(member(1), moved(2, "192.0.2.99"), member(3)), of_member(2)
    etcd.down = {"cp-2"}
    adds = step("etcd/learner")
    found = adds.check(on(etcd, host).view, Values())
    assert isinstance(found, Drift) and found.summary.endswith(f"https://192.0.2.99:2380 → {PEER}")
    adds.apply(on(etcd, host), Values())
    assert etcd.changes == [f"cp-2 is at {PEER}"]
    assert adds.check(on(etcd, host).view, Values()) == Ok()


def test_a_new_machine_does_not_remove_the_member_whose_address_it_has() -> None:
    etcd = FakeEtcd(member(1), dataclasses.replace(member(2), name="cp-9"), member(3))
    etcd.down = {"cp-9"}
    found = step("etcd/learner").check(on(etcd).view, Values())
    assert isinstance(found, Blocked) and found.reason == "KB_ETCD_ADDRESS"
    assert "`sudo kubeboot node remove cp-9`" in str(found.hint)
    with pytest.raises(errors.KubebootError, match="member cp-9 is registered at this machine's address"):
        step("etcd/learner").apply(on(etcd), Values())
    assert etcd.changes == []


def test_data_is_matched_to_a_member_by_id_and_not_by_name() -> None:
    """cp-2 was removed while it was off, and another machine has its name and its address."""
    successor = dataclasses.replace(member(2), id="22")
    found = step("etcd/learner").check(on(FakeEtcd(member(1), successor), of_member(2)).view, Values())
    assert isinstance(found, Blocked) and found.reason == "KB_ETCD_REMOVED"


def test_a_copy_of_a_running_member_is_not_started() -> None:
    etcd = FakeEtcd(member(1), moved(2, "192.0.2.99"), member(3))
    found = step("etcd/learner").check(on(etcd, of_member(2)).view, Values())
    assert isinstance(found, Blocked) and "copy of the data of cp-2" in found.message
    host = of_member(2)
    host.known_facts = Facts("cp-2", nics=(Nic("eth1", ("192.0.2.99/24",)),))
    found = step("etcd/learner").check(on(etcd, host).view, Values())
    assert isinstance(found, Drift), "it has both addresses"


def test_a_member_that_already_serves_on_this_machine_is_not_treated_as_a_copy() -> None:
    """A run was killed, or etcd was recovered, before the member list had the new address."""
    here = dataclasses.replace(member(2), peer_urls=("https://192.0.2.99:2380",))
    found = step("etcd/learner").check(on(FakeEtcd(here), of_member(2)).view, Values())
    assert isinstance(found, Drift) and "https://192.0.2.99:2380 → https://192.0.2.12:2380" in found.summary


@pytest.mark.parametrize("has_data", [True, False])
def test_machines_that_swapped_addresses_do_not_change_each_others_members(has_data: bool) -> None:
    etcd = FakeEtcd(member(1), moved(2, "192.0.2.13"), moved(3, "192.0.2.12"), member(4), member(5))
    etcd.down = {"cp-2", "cp-3"}
    target = on(etcd, of_member(2) if has_data else None)
    found = step("etcd/learner").check(target.view, Values())
    assert isinstance(found, Blocked) and found.reason == "KB_ETCD_ADDRESS"
    assert "member cp-3 is registered at this machine's address 192.0.2.12" in found.message
    with pytest.raises(errors.KubebootError, match="cp-3"):
        step("etcd/learner").apply(target, Values())
    correct = learner.CorrectAddress(id="etcd/address", title="", on="cp-2", peer_url=PEER)
    assert correct.check(target.view, Values()) == found and etcd.changes == []


@pytest.mark.parametrize("lost", [False, True])
def test_the_only_members_address_is_corrected_in_etcds_list(lost: bool) -> None:
    etcd = FakeEtcd(moved(2, "192.0.2.99"))
    etcd.lost = lost
    correct = learner.CorrectAddress(id="etcd/address", title="", on="cp-2", peer_url=PEER)
    assert isinstance(correct.check(on(etcd).view, Values()), Drift)
    correct.apply(on(etcd), Values())
    assert etcd.changes == [f"cp-2 is at {PEER}"]
    assert correct.check(on(etcd).view, Values()) == Ok()
    assert correct.check(on(FakeEtcd(member(1))).view, Values()) == Ok(), "another's is left alone"
    assert isinstance(correct.check(Target(FakeHost("cp-2"), NoApi()).view, Values()), Later)
