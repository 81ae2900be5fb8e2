"""The data centre treats applications as Kubernetes does."""

from __future__ import annotations

from typing import Any

import pytest

from tests.fakes.api import merge
from tests.fakes.datacentre import admission, applications, pods
from tests.fakes.datacentre.applications import restart, rolling, workload
from tests.fakes.datacentre.clusters import WORKERS, Cluster, created

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def started(*objects: dict[str, Any]) -> Cluster:
    cluster = created(WORKERS)
    for each in objects:
        cluster.put(each)
    for _ in range(8):
        cluster.centre.wait(10)
    return cluster


def pods_of(cluster: Cluster) -> list[Any]:
    return pods.selected(cluster.store, "default", {"matchLabels": {"app": "web"}})


def updated(cluster: Cluster) -> int:
    return sum("annotations" in each["metadata"] for each in pods_of(cluster))


@pytest.mark.parametrize(
    ("kind", "spec", "fewest", "most", "new"),
    [
        ("Deployment", {}, 3, 5, 4),
        ("Deployment", rolling(1, 0), 4, 5, 4),
        ("Deployment", rolling(0, "50%"), 2, 4, 4),
        ("Deployment", {"strategy": {"type": "Recreate"}}, 0, 4, 4),
        ("StatefulSet", {}, 3, 4, 4),
        ("StatefulSet", {"updateStrategy": {"type": "OnDelete"}}, 4, 4, 0),
        ("DaemonSet", {}, 2, 3, 3),
        ("Rollout", {}, 3, 5, 2),
    ],
)
def test_an_update_keeps_its_limits(kind: str, spec: Any, fewest: int, most: int, new: int) -> None:
    cluster = started(applications.ROLLOUTS, merge(workload(kind, "web", 4, starts_in=5), {"spec": spec}))
    before, seen = cluster.serving("web"), []
    cluster.patch(f"{kind.lower()}s", "default/web", spec=restart())
    for _ in range(15):
        seen.append((cluster.serving("web"), len(pods_of(cluster))))
        cluster.centre.wait(2)
    assert (min(seen)[0], max(count for _, count in seen)) == (fewest, most)
    assert (cluster.serving("web"), updated(cluster)) == (before, new)


def test_a_disk_serves_one_node_until_its_last_pod_has_gone() -> None:
    cluster = started(
        *applications.disk("data"), workload("Deployment", "web", 2, **applications.mounting("data"))
    )
    assert cluster.serving("web") == 1
    assert any("Multi-Attach error" in each["message"] for each in cluster.store.list("events"))
    first = next(filter(pods.is_ready, pods_of(cluster)))
    cluster.patch("nodes", first["spec"]["nodeName"], spec={"unschedulable": True})
    pods.terminate(cluster.store, first, cluster.centre.now)
    cluster.centre.wait(5)
    assert cluster.serving("web") and len(cluster.store.list("volumeattachments")) == 1


def test_a_replacement_can_run_only_beside_the_replica_that_it_needs() -> None:
    cluster = started(workload("Deployment", "web", 2, **applications.beside("web")))
    (node,) = {each["spec"]["nodeName"] for each in pods_of(cluster)}
    cluster.patch("nodes", node, spec={"unschedulable": True})
    for serving in (1, 2):
        pods.terminate(cluster.store, pods_of(cluster)[0], cluster.centre.now)
        cluster.centre.wait(5)
        assert cluster.serving("web") == serving


def test_a_toleration_must_match_the_value_and_the_effect() -> None:
    cluster = started()
    for node, value, effect in (
        ("w-1", "gpu", "NoSchedule"),
        ("w-2", "web", "NoExecute"),
        ("w-3", "web", "NoSchedule"),
    ):
        cluster.patch(
            "nodes", node, spec={"taints": [{"key": "dedicated", "value": value, "effect": effect}]}
        )
    cluster.deploy(**applications.tolerating("dedicated", "web"))
    assert {each["spec"]["nodeName"] for each in pods_of(cluster)} == {"w-3"}


def test_an_operator_deletes_the_pod_whose_eviction_its_webhook_has_denied() -> None:
    cluster = started(workload("Deployment", "web", 1))
    centre, (pod,) = cluster.centre, pods_of(cluster)
    centre.hazards.rolled["web"] = 30
    with pytest.raises(admission.Status, match="500"):
        admission.admit_eviction(cluster.store, centre.hazards, pod, centre.now)
    for remains in (True, False):
        centre.wait(20)
        assert (pod in pods_of(cluster)) == remains
