"""Upgrades over several minors: Nodes are drained as rarely as the version skew policy allows."""

from __future__ import annotations

import json
import random
import re
import signal
from typing import Any

import pytest

from kubeboot.config import versions
from kubeboot.kube.records.upgrade_record import Upgrade
from kubeboot.operations.upgrade import kubelet_stops
from tests.fakes.datacentre.centre import KILLED, Disruptions
from tests.fakes.datacentre.clusters import (
    NEW,
    OLD,
    SMALL,
    Cluster,
    at,
    by_kubeadm,
    created,
    kill,
)
from tests.fleet.operations import (
    ABORT,
    ADOPT,
    UPGRADE,
)
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

V = {minor: release.version for minor, release in versions.RELEASES.items()}
SKEW = {
    "kube-apiserver": (-1, 1),
    "kube-controller-manager": (0, 1),
    "kube-scheduler": (0, 1),
    "kubectl": (-1, 1),
    "kubelet": (0, 3),
    "kube-proxy": (0, 3),
}
"""How many minor versions a component may be behind any API server."""
EARLIER_RECORD = json.dumps({"source": V[35], "target": OLD, "aborted": False, "finished": False})


def read_minors(cluster: Cluster) -> set[tuple[str, int]]:
    proxy = cluster.store.get("daemonsets", "kube-system/kube-proxy")["spec"]["template"]["spec"]
    found = (
        *((program, version) for program in SKEW for version in cluster.versions(program)),
        *(("kubectl", cluster[name].content("/usr/local/bin/kubectl").decode()) for name in cluster.names),
        ("kube-proxy", proxy["containers"][0]["image"]),
    )
    return {(program, int(version.split(".")[-2])) for program, version in found}


def watched(minor: int, machines: str = SMALL) -> Cluster:
    """Return a cluster that checks the version skew policy whenever a program starts."""
    if minor < versions.OLDEST_FOR_NEW_CLUSTER:
        cluster = by_kubeadm(machines, V[minor])
        cluster.run(ADOPT).require_success()
    else:
        cluster = created(machines, V[minor])

    def check() -> None:
        minors = read_minors(cluster)
        for server in (minor for program, minor in minors if program == "kube-apiserver"):
            assert all(SKEW[each][0] <= server - minor <= SKEW[each][1] for each, minor in minors), minors

    cluster.centre.watch = check
    return cluster


def require_only(cluster: Cluster, version: str) -> None:
    assert read_minors(cluster) == {(program, int(version.split(".")[1])) for program in SKEW}
    cluster.run("plan", {"kubernetesVersion": version}).require_success()


def with_old_kubelet() -> Cluster:
    """Return a 1.35 cluster whose worker is too old for 1.37, so that 1.36 is an upgrade of its own."""
    cluster = watched(35)
    cluster["w-1"].write("/usr/local/bin/kubelet", f"kubelet {V[33]}".encode(), 0o755)
    cluster["w-1"].restart("kubelet.service")
    return cluster


@pytest.mark.parametrize("machines", [SMALL, long("cp-1 cp-2 cp-3 w-1")])
def test_each_node_is_drained_once_for_three_minors(machines: str) -> None:
    cluster = watched(34, machines)
    cluster.patch("nodes", "cp-1", spec={"taints": []})
    assert sorted(cluster.run(UPGRADE).require_success().drained) == cluster.names
    require_only(cluster, NEW)


def test_a_kubelet_that_is_already_behind_needs_an_extra_intermediate_upgrade() -> None:
    cluster = with_old_kubelet()
    report = cluster.run(UPGRADE).require_success()
    assert report.ran("kubelet/binary") == ["w-1", "cp-1"] * 2 and report.drained == ["cp-1"] * 2
    assert re.findall(r"(v[\d.]+): replacing API servers", report.out) == [OLD, NEW]
    require_only(cluster, NEW)


def test_the_second_minor_does_not_begin_after_a_failure() -> None:
    cluster = with_old_kubelet()
    cluster["w-1"].fail_at("/usr/local/bin/kubelet")
    report = cluster.run(UPGRADE)
    assert list(report.failures) == ["w-1"] and len(report.of_kind("RunStarted")) == 1
    assert cluster.versions("kube-apiserver") == {OLD}


def test_an_interruption_between_two_minors_is_not_a_success() -> None:
    cluster = watched(35)

    def press_ctrl_c(event: Any) -> None:
        if (event["kind"], event.get("host")) == ("HostFinished", "w-1"):
            signal.raise_signal(signal.SIGINT)

    report = cluster.run(UPGRADE, listen=press_ctrl_c)
    assert report.code == 130 and f"{NEW} was interrupted; the control plane has {OLD}" in report.err
    assert cluster.versions("kube-apiserver") == {OLD}


def test_four_minors_need_one_intermediate_kubelet_upgrade() -> None:
    way = kubelet_stops.list_upgrades(Upgrade(V[33], V[34], kubelet_target=V[36]), (V[35], V[36], V[37]))
    assert [record.target for record in way if not record.defers_kubelets] == [V[36], V[37]]


@pytest.mark.parametrize(
    "seed", [0, long(1), 2, *(pytest.param(n, marks=pytest.mark.chaos) for n in range(3, 60))]
)
def test_a_killed_upgrade_can_resume_finish_at_an_earlier_minor_or_roll_back(seed: int) -> None:
    draw = random.Random(seed)  # noqa: S311 - repeatable
    cluster = watched(35 if seed < 3 else draw.randint(33, 35))
    assert cluster.run(UPGRADE, kill_after=Disruptions(draw.randint(1, 10))).code == KILLED
    record = cluster.read_record(Upgrade)
    assert not record.finished
    end = (record.source, record.target, NEW)[seed % 3]
    cluster.run(ABORT if end == record.source else f"upgrade apply {end}").require_success()
    require_only(cluster, end)


def test_a_record_from_an_earlier_kubeboot_defers_no_kubelets() -> None:
    record = Upgrade.decode({"metadata": {"annotations": {Upgrade.ANNOTATION: EARLIER_RECORD}}})
    assert record == Upgrade(V[35], OLD) and not record.defers_kubelets


@pytest.mark.parametrize(("line", "end", "drains"), [(UPGRADE, NEW, 2), long(ABORT, V[35], 0)])
def test_a_record_from_an_earlier_kubeboot_upgrades_kubelets_to_its_target_minor(
    line: str, end: str, drains: int
) -> None:
    cluster = watched(35)
    assert cluster.run(f"upgrade apply {OLD}", listen=at("upgrade/cordon", kill)).code == KILLED
    cluster.write_record(Upgrade(V[35], OLD), EARLIER_RECORD)
    assert cluster.run(line).require_success().drained == ["cp-1"] * drains
    require_only(cluster, end)


def test_the_plan_names_the_skipped_minors_and_the_limit_of_a_rollback() -> None:
    cluster = created(SMALL, V[34])
    steps = cluster.run("upgrade plan 1.37").last["steps"]
    assert [(step["replacesKubelets"], step["rollsBackTo"]) for step in steps] == [
        (False, V[34]), (False, V[35]), (True, V[36]),
    ]  # fmt: skip
    text = cluster.centre.run(f"upgrade plan 1.37 --config {cluster.centre.config(SMALL)}").out
    assert text.count("after draining the Node") == 1
    assert f"once the stages for {V[36]} have begun, the cluster cannot return to {V[34]}" in text
