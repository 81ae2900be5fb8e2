"""No command changes a machine of another cluster, even if both clusters have the same CA."""

from __future__ import annotations

from unittest import mock

import pytest

from kubeboot.cli import prompt
from kubeboot.components.cluster import identity
from tests.fakes.datacentre import clusters
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre, Result
from tests.fakes.datacentre.copies import built_once
from tests.fakes.datacentre.earlier import forget_identities
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
with_and_without_ids = pytest.mark.parametrize("has_ids", [True, False], ids=["with-ids", "without-ids"])
mainly_without_ids = pytest.mark.parametrize("has_ids", [long(True), False], ids=["with-ids", "without-ids"])
FLEET = "kube-system/kubeboot-fleet"
SHOP, DEDICATED = "cp-1 w-1", "cp-1 e-1 lb-1 w-1"


@built_once
def _created(machines: str, neighbours: str) -> DataCentre:
    centre = clusters.created(machines).centre
    if neighbours:
        run(centre, "up", neighbours).require_success()
    return centre


def created(machines: str, neighbours: str = "", *, has_ids: bool = True) -> DataCentre:
    """Return a cluster, and beside it a second one on the neighbours."""
    centre = _created(machines, neighbours)
    if not has_ids:
        forget_identities(centre)
    return centre


def run(centre: DataCentre, command: str, machines: str | dict[str, str], **settings: object) -> Result:
    return centre.run(f"{command} --config {centre.config(machines, **settings)}")


@built_once
def _copied(has_ids: bool) -> DataCentre:
    """Restore SHOP on spare-cp-1, which cannot reach it. Without IDs, the copy also keeps its inventory."""
    centre = created(SHOP, has_ids=has_ids)
    run(centre, f"backup create shop.backup {PASSPHRASE}", SHOP).require_success()
    centre["cp-1"].power_off()
    centre.run(f"restore shop.backup {PASSPHRASE}", on="spare-cp-1").require_success()
    centre["cp-1"].power_on()
    centre.wait()
    if not has_ids:
        forget_identities(centre)
        original, copy = (centre.cluster_of(name).tables["secrets"] for name in ("cp-1", "spare-cp-1"))
        copy[FLEET] = original[FLEET]
    return centre


def changed(result: Result) -> set[str]:
    return {name for change in result.changes if (name := getattr(change.where, "name", None))}


def assert_refused(result: Result, reason: str, text: str = "") -> None:
    assert result.code and reason in result.text and text in " ".join(result.text.split()), result.text
    assert result.changes == []


@pytest.mark.parametrize("machines", [DEDICATED, long(SHOP), long("cp-1 cp-2 cp-3")])
def test_an_existing_cluster_gets_one_identity_without_a_restart(machines: str) -> None:
    centre, names = created(machines), machines.split()
    (first,) = {identity.read(centre[name]) for name in names}
    forget_identities(centre)
    assert run(centre, f"up --limit {names[-1]}", machines).require_success().disruptions == []
    early = identity.read(centre[names[-1]])
    assert run(centre, "up", machines).require_success().disruptions == []
    assert first and early and {identity.read(centre[name]) for name in names} == {early}
    run(centre, "plan", machines).require_success()


def test_a_snapshot_from_before_the_identity_does_not_remove_it() -> None:
    centre = created(SHOP, has_ids=False)
    centre.run("etcd snapshot save old.db", on="cp-1").require_success()
    run(centre, "up", SHOP).require_success()
    centre.run("etcd snapshot restore old.db --yes", on="cp-1").require_success()
    run(centre, "plan", SHOP).require_success()


@mainly_without_ids
def test_up_and_down_for_a_restored_copy_leave_the_original_alone(has_ids: bool) -> None:
    centre, machines = _copied(has_ids), "spare-cp-1 spare-w-1"
    assert changed(run(centre, "up --yes", machines).require_success()) == {*machines.split()}
    assert identity.read(centre["spare-w-1"]) not in ("", identity.read(centre["cp-1"]))
    assert changed(run(centre, "down --yes", machines).require_success()) == {*machines.split()}


def test_down_from_a_restored_copy_removes_only_the_copy() -> None:
    result = _copied(True).run("down --from spare-cp-1 --yes").require_success()
    assert changed(result) == {"spare-cp-1"}


def test_from_refuses_an_inventory_that_lacks_its_host() -> None:
    assert_refused(_copied(False).run("down --from spare-cp-1 --yes"), "KB_FLEET_RECORD")


@with_and_without_ids
@pytest.mark.parametrize("command", ["up", "down", "os reboot", "certs rotate-ca ca"])
@pytest.mark.parametrize("machines", ["spare-cp-1 w-1", "spare-cp-1 cp-1", "cp-1 spare-cp-1 w-1"])
def test_an_inventory_that_mixes_a_copy_and_its_original_fails(
    machines: str, command: str, has_ids: bool
) -> None:
    result = run(_copied(has_ids), f"{command} --yes -o json", machines)
    assert result.code and "belongs to another cluster" in result.text, result.text[-2000:]
    assert changed(result) <= {machines.split()[0]} and result.disruptions == []


@with_and_without_ids
def test_a_worker_whose_cluster_is_lost_is_reconnected_but_not_reset(has_ids: bool) -> None:
    centre = _copied(has_ids)
    centre["cp-1"].power_off()
    assert_refused(run(centre, "down --yes", "spare-cp-1 w-1"), "KB_OTHER_CLUSTER", "reconnect the machine")
    assert "w-1" not in changed(run(centre.fork(), "up --yes", "spare-cp-1"))
    run(centre, "up --yes", "spare-cp-1 w-1").require_success()
    assert centre.cluster_of("w-1") is centre.cluster_of("spare-cp-1")
    run(centre, "down --yes", "spare-cp-1 w-1").require_success()


@with_and_without_ids
def test_a_worker_of_the_original_cannot_join_the_copy(has_ids: bool) -> None:
    centre = _copied(has_ids)
    line = centre.run("token create --print-join-command", on="spare-cp-1").require_success().out
    assert_refused(centre.run(line[line.index("join ") :], on="w-1"), "KB_OTHER_CLUSTER")


@with_and_without_ids
@pytest.mark.parametrize("is_gone", [False, True], ids=["running", "already-removed"])
@pytest.mark.parametrize("reused", DEDICATED.split())
def test_down_refuses_an_outdated_inventory(reused: str, is_gone: bool, has_ids: bool) -> None:
    centre = created(DEDICATED, "b-cp-1", has_ids=has_ids)
    if is_gone:
        centre.install("b-cp-1")
    machines = {"b-cp-1": "control-plane", reused: "etcd" if reused == "e-1" else "worker"}
    assert_refused(run(centre, "down --yes", machines), "KB_OTHER_CLUSTER", reused)


@with_and_without_ids
def test_up_removes_nothing_if_the_control_plane_now_serves_another_cluster(has_ids: bool) -> None:
    centre = created(SHOP, "b-cp-1 b-w-1", has_ids=has_ids)
    assert_refused(run(centre, "up --yes", "b-cp-1 w-1"), "KB_OTHER_CLUSTER")


@built_once
def _with_reused_etcd_machine() -> DataCentre:
    centre = created("cp-1 e-1 e-2 e-3")
    centre.run("reset --yes --force", on="e-2").require_success()
    run(centre, "up", "b-cp-1 e-2").require_success()
    return centre


@with_and_without_ids
def test_up_does_not_reset_a_former_etcd_machine_that_serves_another_cluster(has_ids: bool) -> None:
    centre = _with_reused_etcd_machine()
    if not has_ids:
        forget_identities(centre)
    result = run(centre, "up --yes", "cp-1 e-1 e-3").require_success()
    assert "e-2" not in changed(result) and "another cluster" in result.text


def test_down_refuses_another_cluster_name() -> None:
    assert_refused(run(created(SHOP), "down --yes", SHOP, clusterName="staging"), "KB_OTHER_CLUSTER")


@pytest.mark.parametrize("is_offline", [False, True], ids=["with-key", "offline-key"])
def test_down_refuses_an_inventory_that_lacks_live_machines(is_offline: bool) -> None:
    centre = created(SHOP)
    if is_offline:
        del centre["cp-1"].files["/etc/kubernetes/pki/ca.key"]
        assert_refused(run(centre, "up", SHOP), "KB_CA_KEY_MISSING")
    assert_refused(run(centre, "down --yes", "cp-1"), "KB_FLEET_PART", "lacks machines of this cluster: w-1;")
    centre["w-1"].power_off()
    centre.wait()
    run(centre, "down --yes", "cp-1").require_success()


@pytest.mark.parametrize(
    ("lost", "has_ids"), [("cp-1", True), ("e-1", False), long("cp-1", False), long("e-1", True)]
)
def test_down_removes_a_broken_cluster_and_says_what_it_could_not_check(lost: str, has_ids: bool) -> None:
    centre = created(DEDICATED, has_ids=has_ids)
    centre.install(lost)
    centre.wait()
    result = run(centre, "down --yes", DEDICATED).require_success()
    assert "Nodes" in result.text and "cannot be" in result.text
    assert not any(centre[name].programs for name in DEDICATED.split())


@mainly_without_ids
@pytest.mark.parametrize("machines", [DEDICATED, long("cp-1 cp-2 cp-3")])
@pytest.mark.parametrize("part", [3, *map(long, (0, 1, 2, 4))])
def test_an_interrupted_down_resumes(machines: str, has_ids: bool, part: int) -> None:
    start = created(machines, has_ids=has_ids)
    line = f"down --yes --config {start.config(machines)}"
    count = len(start.fork().run(line).changes)
    for limit in range(1, count, count // 12)[part::5]:
        centre = start.fork()
        centre.run(line, kill_after=limit)
        centre.run(line).require_success()


@pytest.mark.parametrize(("command", "machines"), [("down", SHOP), ("up", "cp-1")])
def test_the_confirmation_names_the_cluster_and_its_endpoint(command: str, machines: str) -> None:
    centre = created(SHOP)
    with mock.patch.object(prompt, "is_interactive"), mock.patch.object(prompt, "ask") as ask:
        assert "w-1" not in changed(run(centre, command, machines))
    assert f"cluster kubernetes ({centre['cp-1'].address}:8443)" in ask.call_args.args[1]
