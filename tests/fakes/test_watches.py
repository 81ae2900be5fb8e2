"""The data centre's lists and watches behave like those of kube-apiserver."""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Iterator
from typing import Any

import pytest

from kubeboot.kube.clients import http
from kubeboot.kube.clients.api import ApiUnavailable
from tests.fakes.datacentre import boundary, clock
from tests.fakes.datacentre.applications import workload
from tests.fakes.datacentre.clusters import SMALL, Cluster, created
from tests.fakes.datacentre.programs import read_kubeconfig
from tests.fakes.datacentre.threads import Threads

PODS = "/api/v1/pods"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"


@contextlib.contextmanager
def session_of(cluster: Cluster) -> Iterator[http.Session]:
    centre, plane = cluster.centre, cluster["cp-1"]
    with boundary.connected(centre, plane), Threads(centre.now, centre._tick):
        yield http.Session(read_kubeconfig(plane, "/etc/kubernetes/admin.conf"), plane.dial)


def get(session: http.Session, path: str) -> Any:
    return json.loads(session.request("GET", path).body)


def version_of(session: http.Session) -> str:
    return get(session, f"{PODS}?limit=1")["metadata"]["resourceVersion"]


def watch(session: http.Session, path: str, version: str, seconds: int = 1) -> list[Any]:
    query = f"watch=true&resourceVersion={version}&timeoutSeconds={seconds}&allowWatchBookmarks=true"
    with session.stream("GET", f"{path}?{query}", None, {}, 10.0) as stream:
        assert stream.status == 200
        return [json.loads(line) for line in b"".join(stream.chunks).splitlines()]


def test_a_list_in_pages_and_the_later_events_give_the_current_objects() -> None:
    cluster = created(SMALL)
    with session_of(cluster) as session:
        page, known = {"metadata": {"continue": ""}}, {}
        while "continue" in page["metadata"]:
            page = get(session, f"{PODS}?limit=3&continue={page['metadata']['continue']}")
            known |= {each["metadata"]["uid"]: each for each in page["items"]}
        cluster.store.put("deployments", workload("Deployment", "web", starts_in=1))
        session.request("DELETE", "/api/v1/namespaces/kube-flannel")
        events = watch(session, PODS, page["metadata"]["resourceVersion"], 2)
    for event in events:
        uid = event["object"]["metadata"]["uid"]
        assert (uid in known) == (event["type"] != "ADDED")
        known[uid] = event["object"]
        if event["type"] == "DELETED":
            del known[uid]
    assert known == {each["metadata"]["uid"]: each for each in cluster.store.list("pods")}
    versions = [int(each["object"]["metadata"]["resourceVersion"]) for each in events]
    assert versions == sorted(set(versions)) and {each["type"] for each in events} >= {"ADDED", "DELETED"}


def test_watches_of_different_resources_share_their_time() -> None:
    with session_of(created(SMALL)) as session:
        version, start = version_of(session), time.monotonic()
        for path in (PODS, LEASES, PODS, LEASES):
            watch(session, path, version)
        assert time.monotonic() == start + 2


def test_a_kubelet_renews_its_lease_by_its_own_clock() -> None:
    cluster = created(SMALL)
    cluster["w-1"].clock_skew = 3600.0
    with session_of(cluster) as session:
        *events, bookmark = watch(session, LEASES, version_of(session), 30)
        own = [each["object"] for each in events if each["object"]["metadata"]["name"] == "w-1"]
        assert len(own) == 3 and own[-1] == get(session, f"{LEASES}/w-1") and bookmark["type"] == "BOOKMARK"
        renewed = clock.EPOCH + clock.seconds(own[-1]["spec"]["renewTime"])
        assert 3590 <= renewed - session.request("GET", "/version").date <= 3601


def test_the_version_of_a_busy_resource_expires() -> None:
    with session_of(created(SMALL)) as session:
        version = version_of(session)
        for _ in range(10):
            time.sleep(60)
            version_of(session)
        assert [each["object"]["code"] for each in watch(session, LEASES, version)] == [410]
        assert watch(session, PODS, version) == []


def test_a_restart_breaks_a_watch_and_expires_its_version() -> None:
    cluster = created(SMALL)
    plane = cluster["cp-1"]
    with session_of(cluster) as session:
        version = version_of(session)
        Threads.active.spawn(lambda: (plane.end(plane.programs["kube-apiserver"]), plane.react()))
        with pytest.raises(ApiUnavailable):
            watch(session, PODS, version)
        assert [each["type"] for each in watch(session, PODS, version)] == ["ERROR"]
