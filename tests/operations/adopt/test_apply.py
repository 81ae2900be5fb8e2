"""The order in which an adoption changes machines, what stops it, and its rollback."""

from __future__ import annotations

import re

import pytest

from tests.fakes.datacentre.centre import KILLED, Disruptions
from tests.fakes.datacentre.clusters import (
    SMALL,
    STACKED,
    Cluster,
    at,
    by_kubeadm,
    created,
    kill,
)
from tests.fakes.datacentre.copies import built_once
from tests.faults.damage import make_cold
from tests.fleet.operations import (
    ADOPT,
    UPGRADE,
    after,
)
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

UNDO = "adopt --undo"
KUBELET = "/usr/local/bin/kubelet"
SCHEDULER = {"scheduler": {"extraArgs": [{"name": "v", "value": "2"}]}}


def adopted_machines(cluster: Cluster) -> list[str]:
    return [name for name in cluster.names if cluster[name].programs["kubelet"].command[0] == KUBELET]


def test_workers_come_first_and_static_pods_last() -> None:
    cluster, report, _ = after(STACKED, ADOPT)
    assert report.stopped("kubelet") == ["w-1", "w-2", "w-3", "cp-1", "cp-2", "cp-3"]
    stops = [(each.machine, each.subject) for each in report.disruptions]
    assert {subject for _, subject in stops[: stops.index(("cp-3", "kubelet"))]} == {"kubelet"}
    assert report.stopped("etcd") == ["cp-2", "cp-3", "cp-1"], "the leader is last"
    assert set(report.states.values()) == {"changed"} and adopted_machines(cluster) == cluster.names


def test_a_failure_stops_the_adoption_before_the_next_machine() -> None:
    cluster = by_kubeadm(SMALL)
    cluster["w-1"].fail_at(KUBELET)
    report = cluster.run(ADOPT)
    assert report.states == {"cp-1": "skipped", "w-1": "failed"} and "cp-1" not in report.disrupted("stop")


@built_once
def interrupted(line: str, disruptions: int) -> Cluster:
    cluster = by_kubeadm(SMALL) if line == ADOPT else after(SMALL, ADOPT).cluster
    assert cluster.run(line, kill_after=Disruptions(disruptions)).code == KILLED
    cluster.centre.wait()
    return cluster


@pytest.mark.parametrize(
    ("line", "disruptions"),
    [(ADOPT, 1), *(long(ADOPT, n) for n in (2, 4, 5)), *(long(UNDO, n) for n in (1, 2, 8, 9))],
)
def test_up_repairs_nothing_during_an_adoption_while_the_api_responds(line: str, disruptions: int) -> None:
    report = interrupted(line, disruptions).run("up --yes")
    report.require_refusal("KB_ADOPTION", "nothing was changed")
    assert not report.changes


@pytest.mark.parametrize(
    ("repair", "disruptions"),
    [("up", 1), *(long("up", n) for n in range(2, 8)), *(long("init", n) for n in range(1, 8))],
)
def test_a_reset_removes_the_cluster_after_a_repair_during_its_adoption(
    repair: str, disruptions: int
) -> None:
    cluster = interrupted(ADOPT, disruptions)
    make_cold(cluster["cp-1"])
    cluster.centre.wait()
    report = cluster.run("up --yes") if repair == "up" else cluster.run_on("cp-1", "init")
    assert report.last["reason"] == "KB_ADOPTION" and report.changes
    cluster.run(ADOPT).require_success()
    cluster.run_on("cp-1", "reset --yes --force").require_success()
    assert not cluster["cp-1"].listdir("/var/lib/etcd") and not cluster["cp-1"].listdir("/etc/kubernetes")
    assert not cluster["cp-1"].unit("kubelet.service").enabled


@built_once
def begun_with_settings() -> Cluster:
    """Kill the adoption of a scheduler with a flag of its own when it has stopped the first kubelet."""
    cluster, path = by_kubeadm(SMALL), "/etc/kubernetes/manifests/kube-scheduler.yaml"
    machine = cluster["cp-1"]
    machine.write(
        path, re.sub(rb"( +- )kube-scheduler\n", rb"\g<0>\1--kube-api-qps=70\n", machine.content(path)), 0o600
    )
    report = cluster.run(ADOPT, {**SCHEDULER, "loadBalancer": {"port": 9443}}, kill_after=Disruptions(1))
    assert report.code == KILLED, report.last
    return cluster


def test_the_haproxy_port_is_fixed_once_the_adoption_has_started() -> None:
    refused = begun_with_settings().run(ADOPT, {"loadBalancer": {"port": 7443}})
    refused.require_refusal("KB_IMMUTABLE", "loadBalancer.port of an existing cluster")


def test_a_resumed_adoption_uses_the_recorded_port_and_flags() -> None:
    cluster = begun_with_settings()
    cluster.run(ADOPT, SCHEDULER).require_success()
    assert ("127.0.0.1", 9443) in cluster["w-1"].programs["haproxy"].listens
    assert {"--v=2", "--kube-api-qps=70"} <= set(cluster["cp-1"].programs["kube-scheduler"].command)


def test_an_adopted_cluster_is_not_adopted_again() -> None:
    report = after(SMALL, ADOPT, ADOPT).report
    assert set(report.states.values()) == {"ok"} and not report.changed


def test_a_machine_that_is_still_kubeadms_is_checked_and_adopted_later() -> None:
    cluster = by_kubeadm(SMALL)
    cluster.only("cp-1").run(ADOPT).require_success()
    twin = cluster.fork()
    for name in twin.names:
        path = "/var/lib/kubelet/config.yaml"
        twin[name].write(path, twin[name].content(path).replace(b"Driver: systemd", b"Driver: cgroupfs"))
    refused = twin.run(ADOPT)
    refused.require_refusal("KB_PREFLIGHT", "w-1: the kubelet uses the cgroupfs")
    assert "cp-1: the kubelet" not in refused.text
    assert cluster.run(ADOPT).require_success().stopped("kubelet") == ["w-1"]
    assert adopted_machines(cluster) == cluster.names


@pytest.mark.parametrize("line", [ADOPT, UNDO])
def test_a_cluster_created_by_kubeboot_is_refused(line: str) -> None:
    created(SMALL).run(line).require_refusal("KB_ADOPTION", "created by kubeboot")


def test_the_machine_with_the_record_is_rolled_back_last() -> None:
    cluster, report, _ = after(STACKED, ADOPT, UNDO)
    assert report.stopped("kubelet") == ["w-1", "w-2", "w-3", "cp-3", "cp-2", "cp-1"]
    assert not adopted_machines(cluster)
    assert not [name for name in cluster.names if cluster[name].stat("/var/lib/kubeboot")]


def test_a_rollback_is_refused_without_an_adoption() -> None:
    by_kubeadm(SMALL).run(UNDO).require_refusal("KB_ADOPTION", "has not been adopted")


def test_a_rollback_is_refused_after_an_upgrade() -> None:
    after(SMALL, ADOPT, UPGRADE).cluster.run(UNDO).require_refusal("KB_ADOPTION", "no longer possible after")


def test_a_machine_joined_by_kubeboot_prevents_the_rollback() -> None:
    cluster = after(SMALL, ADOPT).cluster.only("cp-1 w-1 w-2")
    cluster.run("up").require_success()
    cluster.run(UNDO).require_refusal("KB_ADOPTION", "cannot be rolled back to kubeadm: w-2")


def test_machines_that_were_only_prepared_are_rolled_back() -> None:
    cluster = by_kubeadm(SMALL)
    assert cluster.only("cp-1").run(ADOPT, listen=at("saving an etcd snapshot", kill)).code == KILLED
    report = cluster.run(UNDO).require_success()
    assert report.changed == {"cp-1"} and not report.disruptions
    cluster.run(UNDO).require_refusal("KB_ADOPTION", "has not been adopted")


@built_once
def with_stopped_kubelet() -> Cluster:
    cluster = by_kubeadm(SMALL)
    assert cluster.run(ADOPT, listen=at("kubelet/service", kill, "cp-1")).code == KILLED
    cluster["cp-1"].stop("kubelet.service")
    cluster.centre.wait()
    return cluster


@pytest.mark.parametrize(("line", "adopted"), [(ADOPT, SMALL), (UNDO, "")])
def test_a_kubelet_that_was_left_stopped_is_handled_before_any_health_check(line: str, adopted: str) -> None:
    cluster = with_stopped_kubelet()
    cluster.run(line).require_success()
    assert adopted_machines(cluster) == adopted.split()
