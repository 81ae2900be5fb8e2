"""The benchmark of the wait for workloads: a small simulated run, and what its two parts count."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.bench import workloads_lab, workloads_main
from tests.bench.machines import Failed
from tests.bench.workloads_cluster import Cluster
from tests.bench.workloads_lab import Change, Delay
from tests.fakes.tls import Request


@pytest.mark.slow
@pytest.mark.needs("linux")
def test_a_small_simulated_run_meets_the_limits(capsys: pytest.CaptureFixture[str]) -> None:
    assert workloads_main.main(["--only", "simulated", "--nodes", "20", "--batches", "2"]) == 0
    found = json.loads(capsys.readouterr().out.splitlines()[-1])["simulated"]
    assert (found["pods"], len(found["batches"]), found["wholeLists"]) == (600, 2, 0)
    assert found["memory"] > 0 and found["requests"]["list pods"] > 0


def test_only_a_list_without_a_selector_counts_as_one_of_all_pods() -> None:
    cluster = Cluster(10)

    def get(path: str) -> Any:
        return json.loads(cluster.answer(Request("GET", path, {}, b"", 0)).body)

    first = get("/api/v1/pods?limit=200")
    rest = get(f"/api/v1/pods?limit=200&continue={first['metadata']['continue']}")
    assert (len(first["items"]), len(rest["items"]), rest["metadata"]) == (200, 100, {})
    on_node = get("/api/v1/pods?fieldSelector=spec.nodeName%3Dworker-1")["items"]
    assert {pod["spec"]["nodeName"] for pod in on_node} == {"worker-1"}
    assert cluster.totals["whole lists"] == 1
    get("/api/v1/namespaces/production/pods")
    assert cluster.totals["whole lists"] == 2


def test_the_simulated_cluster_notices_an_early_batch_and_a_shared_workload() -> None:
    cluster = Cluster(10)
    cluster.reboot({"worker-1"})
    assert not cluster.totals["shared"]
    cluster.reboot({f"worker-{n}" for n in range(2, 9)})
    assert cluster.totals["shared"] and cluster.delays[0] < 0


def pod(at: float, uid: str, node: str, ready: bool, **meta: str) -> Change:
    metadata = {"uid": uid, "namespace": workloads_lab.SLOW, "labels": {"app": "apart"}, **meta}
    status = {"conditions": [{"type": "Ready", "status": str(ready)}]}
    obj = {"kind": "Pod", "metadata": metadata, "spec": {"nodeName": node}, "status": status}
    return Change(at, "MODIFIED", obj)


def cordon(at: float, node: str) -> Change:
    return Change(
        at, "MODIFIED", {"kind": "Node", "metadata": {"name": node}, "spec": {"unschedulable": True}}
    )


FIRST_DRAIN = (
    pod(0, "a", "worker-1", True),
    pod(0, "b", "worker-2", True),
    cordon(1, "worker-1"),
    pod(2, "a", "worker-1", True, deletionTimestamp="now"),
    pod(20, "c", "worker-1", False),
)


def test_the_delay_begins_when_the_last_pod_first_becomes_ready() -> None:
    recovery = (pod(30, "c", "worker-1", True), pod(31, "c", "worker-1", True))
    drain = (cordon(33, "worker-2"), pod(34, "b", "worker-2", True, deletionTimestamp="now"))
    found = workloads_lab.find_delays((*FIRST_DRAIN, *recovery, *drain), 2)
    assert list(found) == [Delay("worker-2", "apart", 3, 4)]


def test_a_cordon_before_the_recovery_fails_the_benchmark() -> None:
    with pytest.raises(Failed, match="worker-2 was cordoned while 1 of 2 pods were ready"):
        list(workloads_lab.find_delays((*FIRST_DRAIN, cordon(25, "worker-2")), 2))
