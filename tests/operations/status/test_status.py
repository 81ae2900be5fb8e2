"""`kubeboot status`: which pods and Nodes determine the cluster's health."""

from __future__ import annotations

import datetime
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.base.paths import KUBELET_CONF
from kubeboot.cli.commands import status as status_command
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.clients.api import Object, whole
from kubeboot.kube.objects import cluster
from kubeboot.kube.records.upgrade_record import Upgrade
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.operations.status import status
from kubeboot.operations.support import archive
from tests.fakes import cluster as clusters
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost

NOW = datetime.datetime(2026, 11, 20, tzinfo=datetime.UTC)
NOT_READY = {"type": "Ready", "status": "False"}


def owned(kind: str) -> dict[str, Any]:
    return {"ownerReferences": [{"kind": kind, "name": "x", "controller": True}]}


def pod(phase: str, meta: dict[str, Any] | None = None, **more: Any) -> dict[str, Any]:
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "x", "namespace": "kube-system", **(meta or {})},
        "spec": {},
        "status": {"phase": phase, "conditions": [NOT_READY], **more},
    }


def test_a_missing_explicit_kubeconfig_does_not_fall_back_to_the_local_one() -> None:
    host = FakeHost("cp-1")
    host.write(KUBELET_CONF, b"this cluster's")
    assert status.kubeconfig_paths(host, "/etc/kubernetes/admin.conf")[-1] == KUBELET_CONF
    with pytest.raises(errors.ConfigInvalid, match="there is no /root/other"):
        status.kubeconfig_paths(host, "/root/other.conf")
    host.write("/root/other.conf", b"another's")
    assert status.kubeconfig_paths(host, "/root/other.conf") == ("/root/other.conf",)


def look(*objects: dict[str, Any]) -> status.Status:
    return status.read_status(FakeHost("cp-1"), FakeApi(clusters.a_node(), *objects), NOW)


@pytest.mark.parametrize(
    ("record", "behind"),
    [
        (Upgrade("v1.36.8", "v1.37.3", finished=True), "v1.37.3"),
        (Upgrade("v1.36.8", "v1.37.3", finished=True, aborted=True), ""),
        (Upgrade("v1.36.8", "v1.37.3"), ""),
    ],
    ids=["after an upgrade", "after the way back", "meanwhile"],
)
def test_a_machine_that_an_upgrade_left_out_is_reported(record: Upgrade, behind: str) -> None:
    meta = {
        "name": "kubeboot-config",
        "namespace": "kube-system",
        "annotations": {Upgrade.ANNOTATION: record.encode()},
    }
    node = clusters.a_node()
    node["status"]["nodeInfo"]["kubeletVersion"] = "v1.36.8"
    found = look(node, {"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta})
    assert [each.behind for each in found.nodes] == [behind]
    text = status_command._text(found)
    assert (
        "cp-1 runs v1.36.8, but the cluster runs v1.37.3: run `sudo kubeboot upgrade node`" in text
    ) is bool(behind)


@pytest.mark.parametrize(
    "over",
    [
        pod("Succeeded", owned("Job")),
        pod("Succeeded"),
        pod("Failed", owned("ReplicaSet"), reason="Evicted"),
    ],
)
def test_a_finished_pod_is_not_unhealthy(over: dict[str, Any]) -> None:
    found = look(over)
    assert (found.pods, found.healthy) == ((), True)


WAITS = {"state": {"waiting": {"reason": "CrashLoopBackOff"}}}
STARTS = {"state": {"waiting": {"reason": "PodInitializing"}}}
NO_ROOM = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}


@pytest.mark.parametrize(
    ("ill", "detail"),
    [
        (pod("Failed", owned("Node"), reason="Evicted"), "Evicted"),  # a static pod is not replaced
        (pod("Pending", conditions=[NOT_READY, NO_ROOM]), "Unschedulable"),
        (pod("Pending", initContainerStatuses=[WAITS], containerStatuses=[STARTS]), "CrashLoopBackOff"),
        (pod("Pending", containerStatuses=[STARTS]), "PodInitializing"),
        (pod("Running", {"deletionTimestamp": "2026-11-20T00:00:00Z"}), "Terminating"),
        (pod("Running"), "Running"),
    ],
)
def test_a_pod_that_should_be_running_is_reported_with_the_reason(ill: dict[str, Any], detail: str) -> None:
    found = look(ill)
    assert ([p.detail for p in found.pods], found.healthy) == ([detail], False)


@pytest.mark.parametrize(
    ("seconds", "reason", "starting"),
    [(30, "ContainerCreating", True), (30, "ErrImagePull", False), (90, "ContainerCreating", False)],
)
def test_a_new_pod_has_a_grace_period_to_start(seconds: int, reason: str, starting: bool) -> None:
    began = (NOW - datetime.timedelta(seconds=seconds)).strftime("%Y-%m-%dT%H:%M:%SZ")
    waits = {"state": {"waiting": {"reason": reason}}}
    found = look(pod("Pending", startTime=began, containerStatuses=[waits]))
    assert [each.starting for each in found.pods] == [starting]


@pytest.mark.parametrize("behind", [-3600, 3600])
@pytest.mark.parametrize(("seconds", "starting"), [(5, True), (90, False)])
def test_the_age_of_a_pod_counts_by_the_clusters_clock(seconds: int, starting: bool, behind: int) -> None:
    here = datetime.datetime.now(datetime.UTC)
    there = here - datetime.timedelta(seconds=behind)
    began = (there - datetime.timedelta(seconds=seconds)).isoformat()
    api = FakeApi(clusters.a_node(), pod("Pending", {"creationTimestamp": began}))
    api.time = there.timestamp()
    assert [each.starting for each in status.read_status(None, api, here).pods] == [starting]


@pytest.mark.parametrize(("seconds", "starting"), [(5, True), (90, False)])
def test_a_mirror_pod_without_a_status_yet_counts_from_its_creation(seconds: int, starting: bool) -> None:
    created = (NOW - datetime.timedelta(seconds=seconds)).strftime("%Y-%m-%dT%H:%M:%SZ")
    found = look(pod("Pending", owned("Node") | {"creationTimestamp": created}))
    assert [each.starting for each in found.pods] == [starting]


class LargeCluster(FakeApi):
    """A cluster so large that Nodes, Pods and Events must not be kept in memory as whole objects."""

    def list(self, *query: Any, keep: Callable[[Object], Any] = whole, **more: Any) -> Sequence[Any]:
        assert keep is not whole or query[1] not in ("Node", "Pod", "Event"), query
        return super().list(*query, keep=keep, **more)


def test_only_the_needed_fields_of_a_large_cluster_are_kept_in_memory() -> None:
    api, host = LargeCluster(clusters.a_node(), pod("Running")), FakeHost("cp-1")
    found = status.read_status(host, api, NOW)
    assert [node.name for node in found.nodes] == ["cp-1"] and len(found.pods) == 1
    assert status.read_requests(api) == ()
    assert [node.name for node in cluster.read_nodes(api)] == ["cp-1"]
    [node] = DoctorContext("cp-1", "", ClusterSpec(), host, api, found).nodes
    assert "images" not in node["status"] and node["status"]["conditions"]
    assert archive.collect_parts(host, api, NOW)[1] == []


def test_a_cordoned_node_is_healthy_and_shown_as_such() -> None:
    node = clusters.a_node()
    node["spec"]["unschedulable"] = True
    found = look(node)
    assert [(n.ready, n.cordoned) for n in found.nodes] == [(True, True)] and found.healthy
