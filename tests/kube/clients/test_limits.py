"""A server that never stops sending, or that sends nonsense, gets a quick and clear refusal."""

from __future__ import annotations

import contextlib
import itertools
import json
import socket
import threading
from collections.abc import Callable, Iterable, Iterator
from unittest import mock

import pytest

from kubeboot.base import errors, waiting
from kubeboot.kube.clients import client, http
from kubeboot.kube.clients.api import AnswerTooLarge, Changes, Collection
from kubeboot.kube.clients.watch import Mirror
from kubeboot.kube.etcd import etcd_client
from tests.fakes.tls import Reply, reply
from tests.kube.support import always, talking

PODS = Collection("v1", "Pod")
EVENT = {"type": "ADDED", "object": {"metadata": {"name": "a", "resourceVersion": "2"}}}


def line(data: object) -> bytes:
    return json.dumps(data).encode() + b"\n"


def watch(api: client.Client) -> Changes[object] | None:
    return api.watch(PODS, "1", lambda obj, is_deleted: obj["metadata"]["name"])


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(http, "MAX_ANSWER", 1 << 20)
    monkeypatch.setattr(client, "MAX_PAGES", 20)
    with waiting.probing():
        yield


@contextlib.contextmanager
def endless(status: int, part: bytes) -> Iterator[client.Client]:
    def serve(server: socket.socket) -> None:
        with contextlib.suppress(OSError), server.accept()[0] as caller:
            caller.recv(4096)
            caller.sendall(b"HTTP/1.1 %d Status\r\nConnection: close\r\n\r\n" % status)
            while True:
                caller.sendall(part * 1000)

    with socket.create_server(("127.0.0.1", 0)) as server:
        (thread := threading.Thread(target=serve, args=(server,), daemon=True)).start()
        with contextlib.closing(
            client.connect(http.Endpoint(f"http://127.0.0.1:{server.getsockname()[1]}"))
        ) as api:
            yield api
        thread.join()


@pytest.mark.parametrize(
    ("status", "part", "call"),
    [
        (500, b"error ", watch),
        (200, b"one line ", watch),
        (200, b"\n" * 10, watch),
        (200, line(EVENT), watch),
        (200, b"list ", lambda api: api.require_cached(PODS, "1")),
    ],
)
def test_an_endless_stream_is_refused(
    status: int, part: bytes, call: Callable[[client.Client], object]
) -> None:
    with endless(status, part) as api, pytest.raises(AnswerTooLarge, match="has not ended after 1 MiB"):
        call(api)


def test_a_watch_that_outlasts_its_time_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "WATCH_TIMEOUT", 0.0)
    with endless(200, line(EVENT)) as api, pytest.raises(AnswerTooLarge, match="after 0 s"):
        watch(api)


def test_a_mirror_lists_again_if_a_watch_is_too_long() -> None:
    api = mock.Mock(**{"watch.side_effect": AnswerTooLarge("")})
    api.list_versioned.side_effect = [Changes([("a", 1)], "1"), Changes([("b", 2)], "9")]
    mirror = Mirror(api, PODS, lambda obj: ("", 0))
    for _ in range(2):
        mirror.apply(mirror.fetch())
    assert mirror.items == {"b": 2}


def test_a_malformed_event_is_refused() -> None:
    metadata: list[object] = [None, [], {}, {"name": "a"}, {"resourceVersion": "2"}]
    objects = [None, "text", {}, *({"metadata": each} for each in metadata)]
    events = [
        {},
        {"object": EVENT["object"]},
        {**EVENT, "type": []},
        *({**EVENT, "object": o} for o in objects),
    ]
    with talking(lambda _: Reply(body=line(events.pop()))) as (api, _):
        while events:
            with pytest.raises(errors.Unreachable, match="an event of a watch without"):
                watch(api)


@pytest.mark.parametrize(
    "page",
    [{"items": "text"}, {"items": [1]}, {"items": [{"metadata": None}]}, {"metadata": {"continue": "a"}}],
)
def test_a_malformed_list_is_refused(page: object) -> None:
    with talking(always(reply(page))) as (api, _), pytest.raises(errors.Unreachable, match="has sent"):
        api.list("v1", "Pod")


def test_an_endless_list_is_refused() -> None:
    pages = (reply({"metadata": {"continue": str(number)}}) for number in itertools.count())
    with talking(lambda _: next(pages)) as (api, _), pytest.raises(AnswerTooLarge, match="after 20 pages"):
        api.list("v1", "Pod")


@pytest.mark.parametrize(
    ("first", "rest"),
    [
        (b"", b"x" * 50_000),
        (line({"result": {"blob": "AAAA", "remaining_bytes": "300"}}), line({"result": {"blob": "AAAA"}})),
        (line({"result": {"blob": "AAAA", "remaining_bytes": "300"}}), line({"result": {}})),
        (b"", line({"result": {"blob": "AAAA", "remaining_bytes": "300"}})),
    ],
    ids=["line", "data", "nothing", "announcements"],
)
def test_an_endless_snapshot_is_refused(first: bytes, rest: bytes) -> None:
    chunks: Iterable[bytes] = itertools.chain((first,), itertools.repeat(rest))
    with pytest.raises(errors.KubebootError, match="snapshot"):
        b"".join(etcd_client._snapshot_chunks(chunks))
