"""A failed request says nothing about the cluster, so it switches off no guard."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterator
from typing import Any
from unittest import mock

import pytest

from kubeboot.base.unknown import Unknown
from kubeboot.kube.clients import readiness
from kubeboot.kube.clients.api import ApiTimeout
from kubeboot.kube.clients.http import Response
from tests.fakes.datacentre.api_server import ApiServer
from tests.fakes.datacentre.clusters import SINGLE, SMALL, created

pytestmark = [pytest.mark.sim, pytest.mark.slow]

NODES, ALWAYS = "/api/v1/nodes?", 10**6


@contextlib.contextmanager
def timing_out(path: str, times: int) -> Iterator[None]:
    respond, count = ApiServer.respond, itertools.count()

    def fail(server: ApiServer, request: Any) -> Response:
        if request.path.startswith(path) and next(count) < times:
            raise ApiTimeout("no answer")
        return respond(server, request)

    with mock.patch.object(ApiServer, "respond", fail):
        yield


@pytest.mark.parametrize(
    ("path", "times", "reason"),
    [
        ("/readyz", 1, "KB_FLEET_PART"),
        ("/readyz", ALWAYS, "KB_FLEET_PART"),
        (NODES, 1, "KB_FLEET_PART"),
        (NODES, ALWAYS, "KB_API_UNAVAILABLE"),
    ],
)
def test_down_refuses_a_partial_inventory(path: str, times: int, reason: str) -> None:
    cluster = created(SMALL).only(SINGLE)
    with timing_out(path, times):
        cluster.run("down --yes").require_refusal(reason)


def test_down_removes_a_cluster_that_stays_unusable() -> None:
    cluster = created(SMALL)
    with timing_out("/", ALWAYS):
        cluster.run("down --yes").require_success()
    assert not cluster.centre.running(ApiServer)


def test_no_setting_is_applied_while_a_running_api_server_stays_unready() -> None:
    cluster = created(SMALL)
    with timing_out("/readyz", ALWAYS):
        report = cluster.run("up", {"apiServer": {"extraArgs": [{"name": "event-ttl", "value": "2h"}]}})
    assert report.code and all(each.subject.startswith("/var/lib/kubeboot") for each in report.changes)


def test_the_primary_control_plane_stays_the_same() -> None:
    cluster = created("cp-1 cp-2 cp-3")
    with timing_out("/readyz", 1):
        report = cluster.run("up --limit cp-1", {"kubelet": {"maxPods": 61}}).require_success()
    assert report.ran("cluster/kubelet-config")


def test_a_cluster_that_is_silent_again_after_its_revival_is_not_created() -> None:
    cluster, silence = created(SMALL), Unknown(ApiTimeout("no answer"))
    with mock.patch.object(readiness, "first_ready", lambda clients, *_: [*clients, silence][-1]):
        report = cluster.run("up", {"kubelet": {"maxPods": 61}})
    assert report.last["reason"] == "KB_NO_CONTROL_PLANE" and not report.disruptions
