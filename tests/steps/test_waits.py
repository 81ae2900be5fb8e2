"""Wait conditions on Kubernetes API objects."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import ApiUnavailable, Object
from kubeboot.steps import waits
from tests.fakes.api import FakeApi
from tests.fakes.cluster import a_node, on
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim


def a_pod(node: str, ready: str = "True") -> dict[str, Any]:
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "flannel", "namespace": "kube-flannel", "labels": {"app": "flannel"}},
        "spec": {"nodeName": node},
        "status": {"conditions": [{"type": "Ready", "status": ready}]},
    }


@pytest.mark.parametrize(
    ("condition", "before", "after"),
    [
        (waits.NodeRegistered("cp-1"), None, a_node(ready="False")),
        (waits.NodeReady("cp-1"), None, a_node()),
        (waits.NodeReady("cp-1"), a_node(ready="False"), a_node()),
        (waits.NodeHasPodCidr("cp-1"), a_node(), {**a_node(), "spec": {"podCIDR": "10.244.0.0/24"}}),
        (
            waits.PodReadyOn("cp-1", "kube-flannel", "app=flannel"),
            a_pod("worker-1"),
            a_pod("cp-1"),
        ),
        (
            waits.PodReadyOn("cp-1", "kube-flannel", "app=flannel"),
            a_pod("cp-1", ready="False"),
            a_pod("cp-1"),
        ),
        (
            waits.ObjectExists("v1", "ConfigMap", "kube-root-ca.crt", "kube-system"),
            None,
            {
                "apiVersion": "v1",
                "kind": "ConfigMap",
                "metadata": {"name": "kube-root-ca.crt", "namespace": "kube-system"},
            },
        ),
    ],
)
def test_conditions_are_met_only_in_the_expected_state(
    condition: Any, before: Object | None, after: Object
) -> None:
    api = FakeApi(*((before,) if before else ()))
    assert condition.unmet_reason(on(api).view, Values())
    assert condition.explain(on(api).view) is not None
    api.put(after)
    assert condition.unmet_reason(on(api).view, Values()) is None
    api.unavailable = "refused"
    with pytest.raises(ApiUnavailable, match="refused"):
        condition.unmet_reason(on(api).view, Values())
    assert condition.deadline > 0 and condition.sentence


def test_a_terminating_pod_is_named_as_the_reason_for_a_wait() -> None:
    pod = a_pod("cp-1", ready="False")
    pod["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    condition = waits.PodReadyOn("cp-1", "kube-flannel", "app=flannel")
    assert "is still terminating" in str(condition.unmet_reason(on(FakeApi(pod)).view, Values()))


def test_a_node_that_is_not_ready_reports_the_reason() -> None:
    host = FakeHost()
    host.journals["kubelet.service"] = ["cni config uninitialized"]
    see = on(FakeApi(a_node(ready="False")), host).view
    assert waits.NodeReady("cp-1").unmet_reason(see, Values()) == "cni plugin not initialized"
    assert "cni config uninitialized" in waits.NodeReady("cp-1").explain(see)
