"""A run lists the cluster once, follows it with watches, and disrupts nothing while they fail."""

from __future__ import annotations

import base64
import collections
import errno
import gzip
import json
from collections.abc import Callable
from typing import Any

import pytest

from tests.fakes.datacentre.api_server import ApiServer
from tests.fakes.datacentre.clusters import Cluster
from tests.fakes.datacentre.machine import Machine
from tests.fakes.datacentre.programs import Request, answer
from tests.fleet.workloads.scenes import (
    LIMIT,
    REBOOT,
    SLOW,
    Operation,
    evicted_from,
    for_operations,
    lose_image,
    require_stop,
    web,
)
from tests.model import happenings
from tests.model.timeline import Timeline
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
WORKERS_ONLY = "--limit w-1,w-2,w-3"


def intercept(monkeypatch: pytest.MonkeyPatch, handle: Callable[[Request], Any]) -> None:
    """Show each request to `handle`. What it returns replaces the API server's response."""
    respond = ApiServer.respond
    monkeypatch.setattr(ApiServer, "respond", lambda server, sent: handle(sent) or respond(server, sent))


def is_watch(request: Request) -> bool:
    return "watch=" in request.path


def reads_all_pods(request: Request) -> bool:
    """Return whether it is a watch or a list, with which a view could also catch up."""
    path, _, query = request.path.partition("?")
    return path == "/api/v1/pods" and "nodeName" not in query and "labelSelector" not in query


def delete_last_original(cluster: Cluster) -> Callable[[], None]:
    """Return an action that deletes the pod on w-3, which the run reaches last."""
    pod = next(each for each in happenings.pods_of(cluster, "web") if each["spec"]["nodeName"] == "w-3")
    return lambda: happenings.delete_pod(cluster, pod)


@for_operations("reboot", "update")
def test_the_pods_and_the_controllers_are_listed_once(
    operation: Operation, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, lists = operation.cluster(web(6)), collections.Counter[str]()
    timeline, later = Timeline(cluster), collections.Counter[str]()

    def count(request: Request) -> None:
        path, _, query = request.path.partition("?")
        if (
            request.method == "GET"
            and not is_watch(request)
            and "Selector" not in query
            and "resourceVersionMatch" not in query
            and "/kube-" not in path
        ):
            (later if timeline.disruptions else lists)[path.rpartition("/")[2]] += 1

    intercept(monkeypatch, count)
    with timeline.running():
        operation.run(cluster, WORKERS_ONLY).require_success()
    kinds = ("pods", "deployments", "statefulsets", "daemonsets", "persistentvolumes")
    assert lists["pods"] == 1 and [each for each in kinds if (lists + later)[each] > 1] == []
    assert not later["nodes"] and not later["web"]


def test_a_pod_that_was_deleted_while_the_watches_expired_is_noticed() -> None:
    cluster = REBOOT.cluster(web())
    timeline, delete = Timeline(cluster), delete_last_original(cluster)

    def delete_and_compact() -> None:
        delete()
        cluster.centre.settle()
        cluster["cp-1"].programs["kube-apiserver"].cached_from = cluster.store.id, cluster.store.revision

    timeline.after(1, delete_and_compact, delay=SLOW - 5)
    require_turns(cluster, timeline)


def test_a_pod_that_was_deleted_as_the_api_server_restarted_is_noticed() -> None:
    cluster = REBOOT.cluster(web())
    timeline, delete = Timeline(cluster), delete_last_original(cluster)

    def delete_and_restart() -> None:
        delete()
        cluster.centre.settle()
        happenings.restart_api_server(cluster)

    timeline.after(1, delete_and_restart, delay=SLOW - 5)
    require_turns(cluster, timeline)


def test_a_pod_that_was_deleted_while_ssh_was_lost_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = REBOOT.cluster(web())
    timeline, is_lost, dial = Timeline(cluster), list[bool](), Machine.dial

    def dial_through_ssh(machine: Machine, *address: Any, **options: Any) -> Any:
        if is_lost:
            raise TimeoutError(errno.ETIMEDOUT, "SSH session not active")
        return dial(machine, *address, **options)

    monkeypatch.setattr(Machine, "dial", dial_through_ssh)
    timeline.after(1, lambda: is_lost.append(True), delay=SLOW - 20)
    timeline.when(lambda: is_lost, delete_last_original(cluster))
    timeline.when(lambda: is_lost, is_lost.clear, delay=30)
    require_turns(cluster, timeline)


def require_turns(cluster: Cluster, timeline: Timeline) -> None:
    """Require a successful run, which evicts a pod only while all three replicas serve."""
    serving: list[int] = []
    timeline.before = lambda each: each.op == "evict" and serving.append(cluster.serving("web"))
    with timeline.running():
        assert REBOOT.run(cluster, WORKERS_ONLY).require_success().replicas("web").after == 3
    assert len(serving) > 1 and set(serving) == {3}


@pytest.mark.parametrize("status", [500, long(429)])
@pytest.mark.parametrize("options", ["", long("--no-drain")])
def test_nothing_is_disrupted_while_watches_fail(
    status: int, options: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = REBOOT.cluster(web(starts_in=10))
    timeline, outage = Timeline(cluster), list[float]()

    def refuse(request: Request) -> Any:
        if len(outage) == 1 and reads_all_pods(request):
            return answer({"kind": "Status", "code": status, "message": "not now"}, status)
        return None

    intercept(monkeypatch, refuse)
    timeline.after(1, lambda: outage.append(cluster.centre.now), delay=3)
    timeline.when(lambda: outage, lambda: outage.append(cluster.centre.now), delay=100)
    with timeline.running():
        report = REBOOT.run(cluster, f"{WORKERS_ONLY} {options}")
    assert report.require_success().replicas("web") == (3, 2, 3)
    assert [each for time, each in timeline.disruptions if outage[0] + 2 < time < outage[1]] == []


def test_watches_that_never_work_again_stop_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = REBOOT.cluster(web())
    timeline, refusal = Timeline(cluster), answer({"kind": "Status", "code": 500, "message": "not now"}, 500)
    intercept(monkeypatch, lambda sent: timeline.disruptions and reads_all_pods(sent) and refusal)
    with timeline.running():
        report = REBOOT.run(cluster, LIMIT)
    assert report.code == 1 and evicted_from(report) == ["w-1"] and "not now" in report.text


def test_the_record_of_version_1_3_is_resumed() -> None:
    """That version has rebooted w-1, and has then stopped because the replacement lacks its image."""
    cluster = REBOOT.cluster(web())
    lose_image(cluster)
    happenings.delete_pod(cluster, happenings.pods_of(cluster, "web")[0])
    cluster.centre.wait(3600)
    workload = {"namespace": "default", "name": "web", "kind": "Deployment", "api_version": "apps/v1"}
    row = {"workload": workload, "node": "w-1", "ready": 3, "generation": 1, "owner_label": "", "at_once": 1}
    record = {"disrupted": ["w-1"], "workloads": [row], "ready": cluster.names}
    data = {"awaited.json.gz": base64.b64encode(gzip.compress(json.dumps(record).encode())).decode()}
    meta = {"name": "kubeboot-workloads-os", "namespace": "kube-system"}
    cluster.put({"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta, "binaryData": data})
    stopped = REBOOT.run(cluster, LIMIT)
    require_stop(stopped, REBOOT, "KB_WORKLOAD", "default/web")
    assert stopped.replicas("web") == (2, 2, 2)
    cluster.centre.hazards.images.clear()
    assert REBOOT.run(cluster).require_success().replicas("web") == (2, 2, 3)
    assert not cluster.store.get("configmaps", "kube-system/kubeboot-workloads-os")
