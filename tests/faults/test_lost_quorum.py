"""Two of three etcd members are switched off. Commands wait for one period, or less with evidence."""

from __future__ import annotations

import pytest

from tests.fakes.datacentre.centre import PASSPHRASE
from tests.fakes.datacentre.clusters import Cluster, created
from tests.faults.outage import measure
from tests.faults.scenes import HA
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

DEDICATED = "cp-1 e-1 e-2 e-3"
SHORT, LONG = 15.0, 150.0
LATE = 12.0
"""A pause in the data centre lasts up to ten seconds, and two pass after each command."""


def lose_quorum(cluster: Cluster) -> Cluster:
    for name in cluster.names:
        if name.endswith(("-2", "-3")):
            cluster[name].power_off()
    cluster.centre.wait()
    return cluster


@pytest.mark.parametrize(("machines", "on"), [(HA, "cp-1"), long(DEDICATED, "e-1")])
@pytest.mark.parametrize(("line", "answers"), [("reset --yes", None), ("reset", "yes\n")])
def test_reset_refuses_once_the_leader_has_been_missing_for_the_short_period(
    machines: str, on: str, line: str, answers: str | None
) -> None:
    wait = measure(lose_quorum(created(machines)).centre, line, on, answers=answers)
    assert (wait.result.code, wait.result.changes, len(wait.lines)) == (1, [], 1)
    assert "lost quorum" in wait.result.err and "KB_ETCD_UNAVAILABLE" in wait.result.err
    assert "type `yes`" not in wait.result.text
    assert SHORT <= wait.seconds <= SHORT + LATE


def test_a_dry_run_of_reset_shows_the_refusal_in_its_plan() -> None:
    result = lose_quorum(created(HA)).centre.run("reset --dry-run", on="cp-1").require_success()
    assert "! leave/etcd" in result.text and "lost quorum" in result.text


def test_a_member_without_a_leader_is_no_evidence_while_the_others_have_one() -> None:
    cluster = created(HA)
    untrusted = cluster["cp-3"].read("/etc/kubernetes/pki/apiserver.crt")
    cluster["cp-3"].write("/etc/kubernetes/pki/etcd/peer.crt", untrusted)
    cluster.centre.wait()
    assert not cluster["cp-3"].programs["etcd"].is_ready()
    cluster.run_on("cp-3", "reset --yes").require_success()
    assert {each["name"] for each in cluster.store.members.values()} == {"cp-1", "cp-2"}


@pytest.mark.parametrize(("machines", "on"), [(HA, "cp-1"), long(DEDICATED, "e-1"), long(DEDICATED, "cp-1")])
def test_a_forced_reset_tries_for_the_short_period(machines: str, on: str) -> None:
    cluster = lose_quorum(created(machines))
    wait = measure(cluster.centre, "reset --force", on)
    assert wait.seconds <= SHORT + LATE and len(wait.lines) == 1
    assert not cluster[on].programs and cluster[on].stat("/etc/kubernetes") is None


def test_a_forced_reset_still_leaves_a_working_cluster() -> None:
    cluster = created(HA)
    cluster.run_on("cp-3", "reset --force").require_success()
    assert {each["name"] for each in cluster.store.members.values()} == {"cp-1", "cp-2"}


def test_node_remove_names_the_recovery() -> None:
    wait = measure(lose_quorum(created(HA)).centre, "node remove cp-2 --yes", "cp-1")
    assert wait.result.code == 5 and "kubeboot etcd recover" in wait.result.err
    assert wait.seconds <= SHORT + LATE and len(wait.lines) == 1


def test_kubeconfig_does_not_blame_the_firewall() -> None:
    centre = lose_quorum(created(HA)).centre
    wait = measure(centre, f"kubeconfig --config {centre.config(HA)}")
    assert "client-key-data" in wait.result.require_success().out
    assert "no API server is ready" in wait.result.err and "firewall" not in wait.result.err
    assert wait.seconds <= SHORT + LATE


@pytest.mark.parametrize(
    ("line", "period"),
    [("status", SHORT), ("doctor", SHORT), long("os reboot --yes", LONG), long("addon list", LONG)],
)
def test_a_command_over_ssh_waits_for_one_period(line: str, period: float) -> None:
    centre = lose_quorum(created(HA)).centre
    wait = measure(centre, f"{line} --config {centre.config(HA)}")
    assert wait.seconds <= period + LATE and len(wait.lines) <= 1


@pytest.mark.long
def test_a_restore_onto_a_new_machine_waits_once_for_the_original() -> None:
    cluster = created(HA)
    cluster.run(f"backup create shop.backup {PASSPHRASE}").require_success()
    centre = lose_quorum(cluster).centre
    wait = measure(centre, f"restore shop.backup {PASSPHRASE} --yes --config {centre.config('cp-4 w-1')}")
    wait.result.require_success()
    assert wait.seconds <= LONG + LATE and len(wait.lines) == 1
