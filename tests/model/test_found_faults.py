"""Faults that random sequences have found. A seed gives another sequence whenever the rules change."""

from __future__ import annotations

import functools

import pytest

from kubeboot.cluster.machine import affiliation
from kubeboot.cluster.protections import revocations
from kubeboot.components.etcd.withdrawals import Withdrawals
from kubeboot.components.load_balancer import haproxy
from tests.fakes.datacentre import scheduler
from tests.fakes.datacentre.centre import KILLED, PASSPHRASE, Disruptions, Result
from tests.model import facts, sites
from tests.model.commands import CONTROL_PLANE
from tests.model.script import Script
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]


@functools.cache
def upgraded_after_a_snapshot(topology: str) -> tuple[Script, Result]:
    """Return a script, which is shared and must be forked, and the result of its upgrade."""
    script = Script(topology)
    script.local("a-e-1", "etcd snapshot save ./old.db").require_success()
    return script, script.fleet("upgrade apply 1.37").require_success()


@functools.cache
def killed_after_stopping_etcd(topology: str) -> Script:
    """Return a script with an interrupted upgrade. It is shared, so fork it."""
    stops = [each.subject for each in upgraded_after_a_snapshot(topology)[1].disruptions]
    script = Script(topology)
    assert script.fleet("upgrade apply 1.37", kill=Disruptions(stops.index("etcd") + 1)).code == KILLED
    return script


def test_the_invariants_notice_a_broken_guard(monkeypatch: pytest.MonkeyPatch) -> None:
    script = Script("small")
    monkeypatch.setattr(affiliation, "classify", lambda *_: affiliation.Affiliation.MEMBER)
    with pytest.raises(AssertionError, match="another cluster was changed"):
        script.fleet("down", script.cluster.members | {"b-w-1": "worker"})


def test_the_invariants_notice_a_restore_that_silently_revives_access(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    script, alice = Script("small"), facts.access("alice")
    script.fleet("access issue alice --role view", wants={alice: True}).require_success()
    script.local("a-cp-1", "etcd snapshot save ./saved.db").require_success()
    snapshot = script.cluster.record("./saved.db")
    script.fleet("access revoke alice", wants={alice: False}).require_success()
    monkeypatch.setattr(revocations, "find", lambda data: Withdrawals())
    with pytest.raises(AssertionError, match="alice has access"):
        script.local("a-cp-1", "etcd snapshot restore ./saved.db", restores=snapshot)


def test_a_ca_rotation_does_not_leave_both_dns_pods_on_one_node() -> None:
    script = Script("small")
    rotate = f"certs rotate-ca ca {script.config()}"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(scheduler, "_emptiest", lambda store, pod, names: names[0])
        script.centre.run(f"{rotate} --until sign").require_success()
    script.centre.run(rotate).require_success()
    script.centre.run(f"plan {script.config()}").require_success()


def test_the_plan_is_empty_before_the_first_run_of_haproxys_timer_after_a_boot() -> None:
    script = Script("small")
    worker = script.centre["a-w-1"]
    worker.files = {path: file for path, file in worker.files.items() if not path.startswith(haproxy.STATE)}
    script.centre.run(f"plan {script.config()}").require_success()


def test_a_backup_finds_the_external_etcd_of_a_paused_api_server() -> None:
    script = Script("small dedicated")
    assert script.fleet("upgrade apply 1.37", kill=Disruptions(1)).code == KILLED
    assert "kube-apiserver" not in script.centre["a-cp-1"].programs
    script.fleet(f"backup create paused.backup {PASSPHRASE}").require_success()


def test_the_owners_etcd_is_left_alone_after_the_adopted_control_plane_is_replaced() -> None:
    script = Script("adopted external etcd")
    script.fleet(
        "up", script.cluster.members | {script.estate.install("new"): CONTROL_PLANE}
    ).require_success()
    script.fleet("up", script.cluster.without("a-cp-1")).require_success()


def test_an_old_snapshot_on_a_dedicated_etcd_does_not_downgrade_the_control_plane() -> None:
    script = upgraded_after_a_snapshot("small dedicated")[0].fork()
    script.local("a-e-1", "etcd snapshot restore ./old.db").require_success()
    for line in ("certs rotate-ca sa", "up"):
        assert "kubeboot upgrade apply v1.37" in script.fleet(line).err
    script.local("a-cp-1", "init")
    assert script.centre["a-cp-1"].programs["kube-apiserver"].version.startswith("v1.37")
    script.fleet("upgrade apply 1.37").require_success()
    script.fleet("up").require_success()


def test_a_dedicated_etcd_warns_about_a_snapshot_with_a_retired_encryption_key() -> None:
    script, preview = Script("small dedicated"), "etcd snapshot restore ./old.db --dry-run"
    script.local("a-e-1", "etcd snapshot save ./old.db").require_success()
    assert "encryption key" not in script.centre.run(preview, on="a-e-1").require_success().text
    script.fleet("certs rotate-ca encryption").require_success()
    assert "cannot check that the API servers have it" in script.centre.run(preview, on="a-e-1").text


@pytest.mark.parametrize("topology", ["small dedicated", long("dedicated")])
@pytest.mark.parametrize("line", ["upgrade apply 1.37", "upgrade abort"])
def test_an_upgrade_starts_the_etcd_member_that_a_killed_run_stopped(topology: str, line: str) -> None:
    script = killed_after_stopping_etcd(topology).fork()
    assert not all(script.centre[name].programs for name in script.cluster.having("etcd"))
    script.fleet(line).require_success()


def test_the_paused_api_server_of_another_cluster_is_not_started() -> None:
    script = Script("small")
    assert script.fleet("upgrade apply 1.37", kill=Disruptions(1)).code == KILLED
    script.cluster = script.estate.clusters[1]
    assert (
        "another cluster" in script.fleet("os reboot", script.cluster.members | {"a-cp-1": CONTROL_PLANE}).err
    )


def test_a_machine_of_another_cluster_is_not_stored_in_the_inventory() -> None:
    script = Script("small")
    wrong = script.config(script.cluster.members | {"b-w-1": "worker"})
    assert "another cluster" in script.centre.run(f"up {wrong}").err
    script.centre.run(f"plan {script.config()}").require_success()


def test_an_upgrade_is_refused_during_an_unfinished_etcd_repair() -> None:
    script = Script("dedicated")
    for name in ("a-e-2", "a-e-3"):
        script.centre[name].power_off()
    script.centre.run("etcd recover --yes", on="a-e-1", kill_after=Disruptions(2))
    refusal = script.fleet("upgrade apply 1.37", script.cluster.without("a-e-2", "a-e-3"))
    assert "KB_ETCD_REPAIR" in refusal.err and not refusal.changes


@pytest.mark.long
@pytest.mark.parametrize(("cordoned", "other"), [("a-w-1", "a-w-2"), ("a-w-2", "a-w-1")])
def test_a_resumed_upgrade_drains_onto_the_worker_that_it_had_cordoned(cordoned: str, other: str) -> None:
    script = Script("adopted")
    script.local("a-cp-1", "upgrade apply 1.37").require_success()
    assert script.centre.run("upgrade node", on=cordoned, kill_after=Disruptions(1)).code == KILLED
    result = script.fleet("upgrade apply 1.37").require_success()
    assert (other, "evict") in [each[:2] for each in result.disruptions]


def test_a_dedicated_etcd_refuses_the_snapshot_of_another_cluster() -> None:
    script = Script("small dedicated")
    script.centre.run("etcd snapshot save ./other.db", on="b-cp-1").require_success()
    assert "KB_OTHER_CLUSTER" in script.local("a-e-1", "etcd snapshot restore ./other.db").err


def test_a_dedicated_load_balancer_prevents_a_second_cluster() -> None:
    script = Script("unattended with load balancer")
    result = sites.boot(script.centre, script.estate.install("a-cp-1"), "first-control-plane")
    assert "KB_CLUSTER_EXISTS" in result.err and not result.changes


@pytest.mark.long
def test_an_upgrade_of_a_load_balancer_that_up_has_never_seen_is_rolled_back() -> None:
    script = Script("unattended with load balancer")
    script.fleet("upgrade apply 1.37").require_success()
    script.fleet("upgrade abort", wants={facts.VERSION: "1.36"}).require_success()


@pytest.mark.parametrize("settings", [{}, long(facts.ETCD_FLAG.document(facts.ETCD_FLAG.on))])
def test_a_reinstalled_etcd_machine_joins_again(settings: dict[str, object]) -> None:
    script = Script("dedicated")
    machines = script.cluster.members
    script.estate.install("a-e-2")
    if settings:
        assert "a-e-2 had to join etcd again first" in script.fleet("up", machines, settings=settings).text
    script.fleet("up", machines, settings=settings).require_success()


def test_an_upgrade_does_not_take_a_half_applied_setting_for_a_manual_edit() -> None:
    script = Script("small")
    script.centre.run(f"up --limit a-cp-1 {script.config(kubelet={'maxPods': 50})}").require_success()
    refusal = script.centre.run(f"upgrade apply 1.37 {script.config()}")
    assert refusal.code == 3 and "run `kubeboot up" in refusal.err and "manually" not in refusal.err


@pytest.mark.long
def test_up_names_the_upgrade_that_has_paused_the_only_api_server() -> None:
    stops = [each[::2] for each in Script("small dedicated").fleet("upgrade apply 1.37").disruptions]
    last = max(number for number, each in enumerate(stops, 1) if each == ("a-cp-1", "kube-apiserver"))
    script = Script("small dedicated")
    assert script.fleet("upgrade apply 1.37", kill=Disruptions(last)).code == KILLED
    refusal = script.fleet("up")
    assert "KB_UPGRADE" in refusal.err and not refusal.changes
    script.fleet("upgrade apply 1.37").require_success()


def test_a_snapshot_restore_says_that_it_reverts_the_settings() -> None:
    script, preview = Script("small"), "etcd snapshot restore ./old.db --dry-run"
    script.local("a-cp-1", "etcd snapshot save ./old.db").require_success()
    assert "other settings" not in script.centre.run(preview, on="a-cp-1").text
    script.fleet("up", settings={"kubelet": {"maxPods": 50}}).require_success()
    assert "other settings" in script.centre.run(preview, on="a-cp-1").text


@pytest.mark.long
def test_a_cluster_is_verified_after_a_snapshot_restore() -> None:
    script = Script("small")
    for line in ("save ./saved.db", "restore ./saved.db --yes"):
        script.centre.run(f"etcd snapshot {line}", on="a-cp-1").require_success()
    script.centre.run(f"verify {script.config()}").require_success()
