"""What the benchmark of the wait for workloads counts."""

from __future__ import annotations

import pytest

from tests.bench import workloads_lab
from tests.bench.machines import Failed
from tests.bench.workloads_lab import Change, Delay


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
