"""The order in which a running IPv4 cluster gets IPv6, and what is refused before anything changes."""

from __future__ import annotations

import errno

import pytest

from kubeboot.operations.up.ipv6 import node_ranges
from tests.fakes.datacentre.centre import KILLED, Disruptions
from tests.fakes.datacentre.clusters import (
    SMALL,
    STACKED,
    Cluster,
    at,
    created,
)
from tests.fakes.datacentre.copies import built_once
from tests.fleet.operations import (
    ADD_IPV6,
    BOTH_FAMILIES,
    after,
)

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def count_ranges(cluster: Cluster) -> set[int]:
    return {len(node["spec"]["podCIDRs"]) for node in cluster.store.list("nodes")}


@built_once
def _begun() -> Cluster:
    cluster = created(SMALL)
    assert cluster.run(ADD_IPV6, BOTH_FAMILIES, kill_after=Disruptions(1)).code == KILLED
    return cluster


def test_nodes_get_their_pod_cidrs_after_every_machine_has_ipv6() -> None:
    cluster, report, _ = after(STACKED, ADD_IPV6)
    assert report.stopped("kubelet")[:4] == ["cp-1", "cp-2", "cp-3", "w-1"]
    first = [each.subject for each in report.changes].index(node_ranges.UNIT)
    restarted = {each.where.name for each in report.changes[:first] if each.subject == "kubelet.service"}
    assert restarted == {*cluster.names} and count_ranges(cluster) == {2}
    assert set(report.states.values()) == {"changed"}
    assert (
        report.warnings[0].startswith("adding IPv6 is permanent:") and "fd00:244::/56" in report.warnings[0]
    )


def test_the_next_run_resumes_without_a_prompt() -> None:
    cluster = _begun()
    cluster.run("up").require_success()
    assert count_ranges(cluster) == {2}


def test_nothing_changes_unless_the_user_agrees() -> None:
    created(SMALL).run("up", BOTH_FAMILIES).require_refusal("KB_USAGE", "adding IPv6 cannot be undone")


def test_a_failure_stops_the_run_before_the_next_machine() -> None:
    cluster = created(STACKED)
    cluster["cp-2"].fail_at("/etc/kubernetes/manifests/kube-apiserver.yaml")
    report = cluster.run(ADD_IPV6, BOTH_FAMILIES)
    assert report.states == {**dict.fromkeys(cluster.names, "skipped"), "cp-2": "failed"}
    assert report.changed == {"cluster", "cp-1", "cp-2"}


def test_no_pod_cidr_is_assigned_while_a_machine_lacks_ipv6_connectivity() -> None:
    cluster = created(SMALL)
    dial = cluster["w-1"].dial

    def dial_only_ipv4(address: str, port: int, timeout: float = 5.0) -> object:
        if ":" in address:
            raise OSError(errno.EHOSTUNREACH, "No route to host")
        return dial(address, port, timeout)

    def lose_route() -> None:
        cluster["w-1"].dial = dial_only_ipv4

    report = cluster.run(ADD_IPV6, BOTH_FAMILIES, listen=at("recording", lose_route))
    assert set(report.states.values()) == {"skipped"} and "w-1 cannot reach cp-1" in report.out
    assert count_ranges(cluster) == {1}


def test_the_subnets_of_an_unfinished_run_cannot_be_changed() -> None:
    cluster = _begun()
    for pods in ("10.244.0.0/16,fd00:245::/56", "10.244.0.0/16"):
        report = cluster.run("up --yes", {"networking": {"podSubnet": pods}})
        report.require_refusal("KB_IMMUTABLE", "podSubnet of an existing cluster cannot be changed")
