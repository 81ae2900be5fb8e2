"""A list that is kept current by watches, against a real TLS server."""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import parse_qsl

import pytest

from kubeboot.base import errors
from kubeboot.kube.clients.api import Api, Collection
from kubeboot.kube.clients.watch import Mirror
from tests.fakes.tls import Reply, failure, reply
from tests.kube.support import in_turn, talking


def pod(name: str, version: int) -> Any:
    return {"metadata": {"name": name, "resourceVersion": str(version)}}


def listed(version: int, *names: str, token: str = "") -> Reply:
    meta = {"resourceVersion": str(version), "continue": token}
    return reply({"metadata": meta, "items": [pod(name, version) for name in names]})


def events(*pairs: tuple[str, Any]) -> Reply:
    return Reply(200, b"".join(b"%s\n" % json.dumps({"type": k, "object": obj}).encode() for k, obj in pairs))


def mirror(api: Api) -> Mirror[str]:
    """Return a mirror of the pods' versions, which has listed them."""
    pods = Mirror(api, Collection("v1", "Pod"), lambda obj: tuple(obj["metadata"].values()))
    pods.apply(pods.fetch())
    return pods


def test_each_watch_continues_where_the_list_or_the_last_event_ended() -> None:
    first = events(("ADDED", pod("c", 8)), ("DELETED", pod("a", 9)), ("BOOKMARK", pod("", 12)))
    answers = (listed(5, "a", token="t"), listed(5, "b"), first, events(), events(("MODIFIED", pod("b", 13))))
    with talking(in_turn(*answers)) as (api, server):
        pods = mirror(api)
        for _ in range(3):
            pods.apply(pods.fetch())
    assert pods.items == {"b": "13", "c": "8"}
    queries = [dict(parse_qsl(each.path.partition("?")[2])) for each in server.requests[2:]]
    assert [each["resourceVersion"] for each in queries] == ["5", "12", "12"]
    assert len({each.connection for each in server.requests[2:]}) == 1


@pytest.mark.parametrize("expired", [events(("ERROR", {"kind": "Status", "code": 410})), failure(410, "old")])
def test_an_expired_watch_is_replaced_by_a_list(expired: Reply) -> None:
    with talking(in_turn(listed(5, "a", "b"), expired, listed(90, "b", "c"))) as (api, _):
        pods = mirror(api)
        pods.apply(pods.fetch())
    assert pods.items == {"b": "90", "c": "90"}


@pytest.mark.parametrize(
    "broken", [Reply(200, events(("ADDED", pod("b", 6))).body[:-9]), failure(500, "no"), failure(429, "busy")]
)
def test_a_watch_that_fails_changes_nothing_and_may_be_repeated(broken: Reply) -> None:
    with talking(in_turn(listed(5, "a"), broken)) as (api, _):
        pods = mirror(api)
        with pytest.raises(errors.KubebootError) as caught:
            pods.fetch()
    assert caught.value.is_temporary and pods.items == {"a": "5"}


def test_the_cache_proves_its_revision_on_the_connection_of_the_watch() -> None:
    with talking(in_turn(listed(5, "a"), listed(9), events())) as (api, server):
        assert mirror(api).fetch("9").is_current
    proof, watch = server.requests[1:]
    query = dict(parse_qsl(proof.path.partition("?")[2]))
    assert query == {"limit": "1", "resourceVersion": "9", "resourceVersionMatch": "NotOlderThan"}
    assert "watch=true" in watch.path and proof.connection == watch.connection


def test_the_silence_of_a_lagging_cache_is_no_answer() -> None:
    answers = (listed(5, "a"), failure(504, "Timeout: Too large resource version: 9, current: 5"), events())
    with talking(in_turn(*answers)) as (api, _), pytest.raises(errors.KubebootError) as caught:
        mirror(api).fetch("9")
    assert caught.value.is_temporary


@pytest.mark.parametrize(
    ("count", "revision", "is_current"), [(3, 900, True), (400, 900, False), (400, 405, True)]
)
def test_a_long_backlog_may_have_been_cut_off(count: int, revision: int, is_current: bool) -> None:
    backlog = events(*(("MODIFIED", pod("a", 6 + number)) for number in range(count)))
    with talking(in_turn(listed(5, "a"), listed(revision), backlog)) as (api, _):
        assert mirror(api).fetch(str(revision)).is_current is is_current
