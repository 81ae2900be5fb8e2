"""`os upgrade` and `os reboot`: their order, what stops them, and how they resume."""

from __future__ import annotations

import dataclasses
import itertools
import random
import re
from typing import Any
from unittest import mock

import pytest

from kubeboot.host.model import Listener, Nic, PackageUpdates
from kubeboot.kube.records.maintenance_record import Maintenance
from tests.fakes.datacentre import earlier
from tests.fakes.datacentre.applications import budget
from tests.fakes.datacentre.centre import KILLED
from tests.fakes.datacentre.clusters import (
    DEDICATED,
    SMALL,
    STACKED,
    WORKERS,
    Cluster,
    Report,
    at,
    created,
    kill,
)
from tests.fleet.operations import (
    UPDATE_OS,
    after,
    before,
)
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

REBOOT = "os reboot --max-unavailable 2"
SYSTEMS = (("debian", "apt-get"), ("suse", "zypper"), ("rhel", "dnf"))


def outdated(machines: str = WORKERS) -> Cluster:
    """Return a cluster of several distributions, in which every machine has a kernel update."""
    cluster = before(machines, UPDATE_OS)
    for name, (family, program) in zip(cluster.names, itertools.cycle(SYSTEMS)):
        facts = cluster[name].known_facts
        commands = facts.commands - {"apt-get"} | {program}
        cluster[name].known_facts = dataclasses.replace(facts, os_ids=(family,), commands=commands)
    return cluster


def status(cluster: Cluster) -> str:
    return cluster.centre.run("status", on="cp-1").text


def reboot_and_lose(cluster: Cluster, name: str) -> Report:
    return cluster.run(REBOOT, listen=lambda event: cluster[name].boots_at and cluster[name].power_off())


def test_a_canary_comes_first_and_the_leader_last() -> None:
    cluster, report, _ = after(STACKED, UPDATE_OS)
    order = report.disrupted("reboot")
    assert (order[0], {*order[1:3]}, order[3:]) == ("w-1", {"w-2", "w-3"}, ["cp-2", "cp-3", "cp-1"])
    assert [each.op for each in report.changes].count("maintenance/transfer-leadership") == 1
    assert not cluster.cordoned and not cluster.run(UPDATE_OS).require_success().changed


@pytest.mark.parametrize(
    "seed", [0, *map(long, (1, 2, 3)), *(pytest.param(n, marks=pytest.mark.chaos) for n in range(4, 200))]
)
def test_a_run_that_is_killed_anywhere_reboots_each_machine_once(seed: int) -> None:
    draw = random.Random(seed)  # noqa: S311 - repeatable
    cluster, line = outdated(DEDICATED if seed % 4 == 3 else STACKED), REBOOT if seed % 2 else UPDATE_OS
    own, rebooted, undrained = draw.choice(("cp-1", "w-1")), [], []
    cluster.patch("nodes", own, spec={"unschedulable": True})

    def watch(event: Any) -> None:
        if event.get("step") in ("os/reboot", "os/packages") and event["state"] == "started":
            has_work = event["step"] == "os/reboot" or cluster[event["host"]].outdated
            has_room = (
                {name for name in cluster.names if name.startswith("w-")} - cluster.cordoned - {event["host"]}
            )
            if (
                has_work
                and (has_room or event["step"] == "os/reboot")
                and event["host"] not in (*cluster.cordoned, "e-1", "lb-1")
            ):
                undrained.append(event)

    for point in (*(draw.randint(1, 40) for _ in range(8)), None):
        report = cluster.run(line, kill_after=point, listen=watch)
        rebooted += report.disrupted("reboot")
        assert report.code in (0, KILLED) and len(cluster.cordoned - {own}) <= 2, report.last
        if (record := cluster.read_record(Maintenance)) and record.finished:
            break
    assert record.finished and not undrained
    assert sorted(rebooted) == cluster.names and cluster.cordoned == {own}


@pytest.mark.parametrize("reboot", ["if-needed", "never"])
def test_a_resumed_update_drains_onto_the_worker_that_it_had_cordoned(reboot: str) -> None:
    cluster, line, cordoned = outdated(), f"os upgrade --limit w-1,w-2 --reboot {reboot}", []
    cluster.patch("nodes", "w-3", spec={"unschedulable": True})
    assert cluster.run(line, listen=at("os/packages", kill)).code == KILLED
    cluster.run(line, listen=at("os/packages", lambda: cordoned.append(cluster.cordoned))).require_success()
    assert cordoned == [{"w-1", "w-3"}, {"w-2", "w-3"}]


def test_a_machine_that_does_not_return_from_a_reboot_stops_this_run_and_the_next() -> None:
    cluster = created(WORKERS)
    report = reboot_and_lose(cluster, "w-1")
    assert report.failures == {"w-1": "KB_REBOOT"} and "does not answer" in report.out
    cluster.run(REBOOT).require_refusal("KB_REBOOT", "w-1 has not come back")
    assert report.disrupted("reboot") == ["w-1"] and cluster.cordoned == {"w-1"}
    assert "with `kubeboot os reboot` and the same" in status(cluster)
    cluster.run(f"{REBOOT} --limit w-2").require_success()
    assert cluster.cordoned == {"w-1"}
    cluster["w-1"].power_on()
    assert "w-1" not in cluster.run(REBOOT).require_success().disrupted("reboot") and not cluster.cordoned


def test_an_abandoned_run_is_reported_and_does_not_swallow_a_new_reboot() -> None:
    cluster = created(WORKERS)
    assert list(reboot_and_lose(cluster, "w-3").failures) == ["w-3"]
    cluster["w-3"].power_on()
    assert "already rebooted w-1" in cluster.run(f"{REBOOT} --dry-run").findings["ResumedRun"]
    assert cluster.run(f"{REBOOT} --limit w-1").require_success().disrupted("reboot") == ["w-1"]


def test_a_failed_update_of_the_canary_reaches_no_other_machine() -> None:
    cluster = outdated()
    cluster["w-1"].fail_at("zypper")
    assert cluster.run(UPDATE_OS).failures == {"w-1": "KB_PACKAGES"}
    assert cluster.cordoned == {"w-1"} and all(cluster[name].outdated for name in cluster.names)


def test_an_updated_node_that_cannot_start_a_container_stays_cordoned() -> None:
    cluster = outdated()
    cluster["w-1"].broken_images |= {name for name in cluster["w-1"].image_table if "/pause:" in name}
    report = cluster.run(UPDATE_OS)
    assert list(report.failures) == ["w-1"] and "exec format error" in str(report.last)
    assert cluster.cordoned == {"w-1"}


def test_updates_that_are_left_out_are_reported_and_drain_no_node() -> None:
    cluster, updates = outdated(), PackageUpdates(problem="no mirror", withheld=("runc",), kept_back=("vim",))
    with mock.patch.object(cluster["w-1"], "package_updates", return_value=updates):
        plan = cluster.run(f"{UPDATE_OS} --dry-run")
    assert {"Repository", "ProtectedPackages", "KeptBack"} <= plan.findings.keys()
    assert plan.last["drained"] == ["cp-1", "w-2", "w-3"]


@pytest.mark.parametrize("since", ["the plan", "the installation", "never"])
def test_a_failing_repository_fails_its_machine_after_all_others_are_updated(since: str) -> None:
    cluster = outdated()
    machine, names = cluster["w-1"], cluster["w-1"].outdated

    def list_updates(*_: object) -> PackageUpdates:
        if since == "never":  # It has failed only during the installation, which has skipped it.
            return PackageUpdates(names)
        has_failed = since == "the plan" or not machine.outdated
        return PackageUpdates(machine.outdated, "no mirror" * has_failed)

    with mock.patch.object(machine, "package_updates", list_updates):
        report = cluster.run(UPDATE_OS)
    assert (report.code, report.failures) == (1, {"w-1": "KB_PACKAGES"})
    assert not cluster.cordoned and not any(cluster[name].outdated for name in cluster.names)


@pytest.mark.parametrize("is_old", [False, True], ids=["new", "1.4"])
def test_a_machine_without_its_repositories_is_not_up_to_date(is_old: bool) -> None:
    cluster = earlier.revived(earlier.V1_4) if is_old else created("cp-1 w-1")
    line = f"os upgrade --config {'cluster.yaml' if is_old else cluster.centre.config(cluster.machines)}"
    with mock.patch.object(
        cluster["w-1"], "package_updates", return_value=PackageUpdates(problem="no mirror")
    ):
        for options in ("", "--dry-run"):
            result = cluster.centre.run(f"{line} {options}")
            assert result.code == 1 and "no mirror" in result.text and "nothing to do" not in result.text
        cluster.centre.run(f"{line} --ignore-preflight-errors Repository").require_success()


def test_nothing_changes_if_the_container_runtime_would_be_replaced() -> None:
    cluster, updates = outdated(), PackageUpdates(("containerd",), unprotected=("containerd",))
    with mock.patch.object(cluster["w-3"], "package_updates", return_value=updates):
        report = cluster.run(UPDATE_OS)
    assert report.failures == {"w-3": "KB_PACKAGES"} and "would change containerd" in report.out
    assert not report.changed


@pytest.mark.parametrize("line", [UPDATE_OS, REBOOT])
def test_nothing_changes_if_sshd_would_not_start_again(line: str) -> None:
    cluster = outdated()
    with mock.patch.object(cluster["w-3"], "sshd_problem", return_value="Bad option"):
        cluster.run(line).require_refusal("KB_PREFLIGHT", "SshServer")


def test_nothing_changes_without_consent() -> None:
    cluster = outdated()
    declined = cluster.centre.run(f"{UPDATE_OS} --config {cluster.centre.config(WORKERS)}", answers="no\n")
    assert declined.code == 1 and "kubernetes (192.0.2.11:" in declined.text and not declined.changes
    assert "KB_NOT_CONFIRMED" in declined.text and "--yes" in declined.text


@pytest.mark.parametrize("line", [UPDATE_OS, REBOOT])
def test_a_dead_worker_blocks_no_other_machine(line: str) -> None:
    cluster = outdated()
    cluster["w-1"].power_off()
    cluster.centre.wait()
    excluded = cluster.fork().run(f"{line} --limit 'all,!w-1'").require_success()
    report = cluster.run(line)
    assert report.code == 1 and report.states["w-1"] == "unreachable" and not report.failures
    assert report.disrupted("reboot") == excluded.disrupted("reboot") == ["w-2", "w-3", "cp-1"]
    assert cluster.read_record(Maintenance).finished and not cluster.cordoned


@pytest.mark.parametrize(("machines", "dead"), [(STACKED, "cp-2"), (DEDICATED, "lb-1"), (DEDICATED, "e-1")])
def test_nothing_changes_while_a_server_is_dead(machines: str, dead: str) -> None:
    cluster = outdated(machines)
    cluster[dead].power_off()
    report = cluster.run(REBOOT)
    assert report.code and not report.changed


def test_a_worker_that_died_in_its_reboot_stops_the_others_until_it_is_excluded() -> None:
    cluster = outdated()
    assert reboot_and_lose(cluster, "w-1").failures == {"w-1": "KB_REBOOT"}
    cluster.run(REBOOT).require_refusal("KB_REBOOT", "--limit '!w-1'")
    report = cluster.run(f"{REBOOT} --limit '!w-1'").require_success()
    assert report.disrupted("reboot") == ["w-2", "w-3", "cp-1"]


@pytest.mark.parametrize(("machines", "line", "allowed"), [(WORKERS, UPDATE_OS, 0), (SMALL, REBOOT, 1)])
def test_a_disruption_budget_that_would_block_a_drain_is_found_first(
    machines: str, line: str, allowed: int
) -> None:
    """The pods of the only worker cannot start elsewhere, so its second eviction would never be allowed."""
    cluster = outdated(machines)
    cluster.deploy()
    cluster.put(budget("web", minAvailable=3 - allowed))
    cluster.run(line).require_refusal("KB_PREFLIGHT", "BlockedBudget")


def test_status_names_the_machines_that_still_need_their_reboot() -> None:
    cluster = outdated()
    cluster["w-1"].outdated = ("vim",)
    cluster.run(f"{UPDATE_OS} --limit w-1,w-2 --reboot never").require_success()
    assert re.findall(".*needs a reboot.*", status(cluster)) == ["w-2 needs a reboot: the kernel was updated"]
    assert cluster.run("os reboot --if-needed").require_success().disrupted("reboot") == ["w-2"]
    assert "needs a reboot" not in status(cluster)


@pytest.mark.parametrize(("machines", "reboot"), [(SMALL, "never"), (WORKERS, "never"), (SMALL, "if-needed")])
def test_the_last_usable_worker_is_not_drained_without_a_reboot(machines: str, reboot: str) -> None:
    cluster = created(machines)
    for name in cluster.names[2:]:
        cluster[name].power_off()
    cluster.centre.wait()
    cluster.deploy()
    cluster["w-1"].outdated = ("vim",)
    report = cluster.run(f"{UPDATE_OS} --limit w-1 --reboot {reboot}").require_success()
    assert not cluster["w-1"].outdated and not report.disrupted("evict", "default/")


def test_the_plan_shows_the_outages_of_reboots() -> None:
    cluster = outdated(SMALL)
    cluster.deploy()
    found = cluster.run(f"{UPDATE_OS} --dry-run").findings
    assert (
        "w-1: Deployment default/web (unavailable)" in found["PodOutage"]
        and "cp-1 reboots" in found["ApiOutage"]
    )
    plan = cluster.run(f"{UPDATE_OS} --reboot never --dry-run")
    assert (plan.findings, plan.last["drained"]) == ({}, ["cp-1"])


@pytest.mark.parametrize("broken", [long(""), "w-2", long("cp-1")])
def test_no_reboot_follows_the_loss_of_an_unmanaged_etcd_member(broken: str) -> None:
    """w-2 has a member's address and w-3 runs an etcd, so they follow the control plane, one at a time."""
    cluster = created(f"{WORKERS} e-1 e-2 e-3").only(WORKERS)
    nics = (Nic("eth1", (f"{cluster['e-2'].address}/24",)),)
    cluster["w-2"].known_facts = dataclasses.replace(cluster["w-2"].known_facts, nics=nics)
    cluster["w-3"].listener_table.append(Listener("tcp", "::", 2379, 7, "etcd"))
    report = cluster.run(REBOOT, listen=at("os/reboot", cluster["e-2"].power_off, broken) if broken else None)
    order = ["w-1", "cp-1", "w-2", "w-3"]
    assert report.failures == ({broken: "KB_ETCD_QUORUM"} if broken else {})
    assert report.disrupted("reboot") == order[: order.index(broken or "w-3") + 1]
