"""Retries for an API server that is briefly unavailable, and for one that has never responded."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Callable, Iterator

import pytest

from kubeboot.base import retries, waiting
from kubeboot.kube.clients import client, readiness
from kubeboot.kube.clients.api import ApiAccessDenied, ApiConnectionError, ApiError, ApiUnavailable
from kubeboot.kube.clients.http import Endpoint, Session
from tests.fakes import tls
from tests.fakes.tls import Reply, failure, reply
from tests.kube.support import talking

MAP = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "x", "namespace": "here"}}
LOST = Reply(hang_up=True)


def in_turn(*replies: Reply) -> Callable[[tls.Request], Reply]:
    """Give these replies in order, and then repeat the last one."""
    left = list(replies)
    return lambda _: left.pop(0) if len(left) > 1 else left[0]


@pytest.mark.parametrize(
    "busy",
    [
        LOST,
        failure(429, "storage is (re)initializing"),
        failure(503, "shutting down"),
        failure(504, "Timeout: request did not complete"),
        failure(500, "etcdserver: leader changed"),
        failure(500, "etcdserver: request timed out"),
        failure(500, "rpc error: etcdserver: no leader"),
        failure(500, "rpc error: code = Unknown desc = raft proposal dropped"),
        failure(500, "rpc error: code = Unavailable desc = error reading from server: EOF"),
        Reply(502, headers={"Retry_After": "2"}),
    ],
)
def test_a_read_survives_a_temporary_failure(busy: Reply) -> None:
    with talking(in_turn(busy, busy, busy, reply(MAP))) as (api, _):
        assert api.get("v1", "ConfigMap", "x", "here") == MAP


@pytest.mark.parametrize(
    "answer",
    [
        failure(500, ""),
        failure(500, "etcdserver: mvcc: database space exceeded"),
        failure(500, "Internal error occurred: failed to decrypt DEK: rpc error: code = Unavailable"),
        Reply(409, headers={"Retry_After": "1"}),
    ],
)
def test_a_permanent_error_is_not_repeated(answer: Reply) -> None:
    with talking(in_turn(answer, reply(MAP))) as (api, server), pytest.raises(ApiError):
        api.get("v1", "ConfigMap", "x", "here")
    assert len(server.requests) == 1


@pytest.mark.parametrize("unready", [LOST, Reply(500, b"[-]etcd failed"), Reply(403)])
def test_one_failed_readiness_check_says_nothing(unready: Reply) -> None:
    with talking(in_turn(unready, unready, unready, Reply(200, b"ok"))) as (api, _):
        assert api.readiness_problem() is None


def test_a_server_is_not_ready_after_the_two_minutes_of_a_reconnection(retry_clock: waiting.Clock) -> None:
    start = retry_clock.now()
    with talking(in_turn(Reply(500, b"[-]etcd failed"))) as (api, _):
        problem = api.readiness_problem()
    assert retry_clock.now() - start > 120 and "etcd (tried for 15" in str(problem)


def test_a_ready_server_is_chosen_without_waiting_for_another(retry_clock: waiting.Clock) -> None:
    start, down = retry_clock.now(), Reply(500, b"[-]etcd failed")
    with talking(in_turn(down)) as (first, _), talking(in_turn(down, Reply(200))) as (second, _):
        assert readiness.first_ready([first, second]) is second
    assert retry_clock.now() - start < 10


@pytest.mark.parametrize(
    ("stored", "methods"),
    [({"a": "new"}, ["PATCH", "GET"]), ({"a": "old"}, ["PATCH", "GET", "PATCH"])],
)
def test_a_patch_is_repeated_only_if_it_was_not_applied(stored: object, methods: list[str]) -> None:
    patch = {"metadata": {"resourceVersion": "1"}, "data": {"a": "new", "b": None}}
    with talking(in_turn(LOST, reply({**MAP, "data": stored}))) as (api, server):
        api.patch_merge("v1", "ConfigMap", "x", patch, "here")
    assert [each.method for each in server.requests] == methods


def test_a_deletion_whose_response_was_lost_is_not_repeated() -> None:
    with talking(in_turn(LOST, failure(404, "not found"))) as (api, server):
        assert api.delete("v1", "ConfigMap", "x", "here")
    assert [each.method for each in server.requests] == ["DELETE", "GET"]


@contextlib.contextmanager
def away(target: Callable[[socket.socket], None]) -> Iterator[str]:
    """Yield the URL of a port that has no API server. `target` handles each connection."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        ended = threading.Event()

        def serve() -> None:
            with contextlib.suppress(OSError):
                while not ended.is_set():
                    target(listener.accept()[0])

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        yield f"https://127.0.0.1:{listener.getsockname()[1]}"
        ended.set()
        with contextlib.suppress(OSError):
            socket.create_connection(listener.getsockname(), 1).close()
        thread.join(60)


def reset(connection: socket.socket) -> None:
    """Reset the connection, as haproxy does while it has no available backend."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
    connection.close()


def closed(connection: socket.socket) -> None:
    """Read the first message of the TLS handshake, and close the connection without a response."""
    connection.recv(4096)
    connection.close()


@pytest.mark.parametrize("how", [reset, closed])
def test_a_load_balancer_without_backends_is_a_connection_error(how: Callable[[socket.socket], None]) -> None:
    with away(how) as url, pytest.raises(ApiConnectionError) as caught:
        client.connect(Endpoint(url, tls.authority().certificate)).create(MAP)
    assert caught.value.reason == ApiUnavailable.reason


@pytest.mark.parametrize(
    ("how", "has_responded", "seconds"),
    [(reset, True, 150), (closed, True, 150), (closed, False, 15), (None, True, 15)],
)
def test_a_closed_connection_is_waited_for_once_as_a_server_that_is_not_ready(
    how: Callable[[socket.socket], None] | None, has_responded: bool, seconds: int, retry_clock: waiting.Clock
) -> None:
    with away(how or closed) as url, socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        refusing = f"https://127.0.0.1:{unused.getsockname()[1]}"
        session = Session(Endpoint(url if how else refusing, tls.authority().certificate))
        if has_responded:
            retries.record_response(session.route)
        start = retry_clock.now()
        for _ in range(2):
            with pytest.raises(ApiConnectionError):
                client.Client(session).create(MAP)
    assert seconds - 1 <= retry_clock.now() - start < seconds + 10


REFUSED = failure(
    403, 'configmaps "x" is forbidden: User "kubernetes-admin" cannot get resource "configmaps"'
)


@pytest.mark.parametrize("readyz", [Reply(403), Reply(500, b"[-]informer-sync failed")])
def test_the_refusal_of_a_starting_server_is_repeated(readyz: Reply) -> None:
    with talking(in_turn(REFUSED, readyz, REFUSED, readyz, reply(MAP))) as (api, _):
        assert api.get("v1", "ConfigMap", "x", "here") == MAP


@pytest.mark.parametrize(("readyz", "seconds"), [(Reply(200, b"ok"), 1), (Reply(403), 20)])
def test_a_lasting_refusal_names_the_binding(readyz: Reply, seconds: int, retry_clock: waiting.Clock) -> None:
    start = retry_clock.now()
    with (
        talking(lambda request: readyz if request.path == "/readyz" else REFUSED) as (api, _),
        pytest.raises(ApiAccessDenied) as caught,
    ):
        api.get("v1", "ConfigMap", "x", "here")
    assert "ClusterRoleBinding" in str(caught.value.hint) and retry_clock.now() - start < seconds


def test_a_port_without_a_listener_is_a_connection_error() -> None:
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        url = f"https://127.0.0.1:{sock.getsockname()[1]}"
    with pytest.raises(ApiConnectionError, match="connection refused"):
        client.connect(Endpoint(url, tls.authority().certificate)).create(MAP)


@pytest.mark.parametrize(
    ("containers", "is_same"),
    [
        ([{"name": "a", "image": "i", "imagePullPolicy": "Always"}], True),
        ([{"name": "injected", "image": "j"}, {"name": "a", "image": "i"}], True),
        ([{"name": "a", "image": "other"}], False),
        ([], False),
    ],
    ids=["defaults", "admission", "other-image", "empty"],
)
def test_a_retried_create_allows_for_what_the_server_adds_to_lists(
    containers: list[object], is_same: bool
) -> None:
    pod = {**MAP, "kind": "Pod", "spec": {"containers": [{"name": "a", "image": "i"}]}}
    stored = {**pod, "spec": {"containers": containers}}
    conflict = failure(409, "already exists")
    refused = contextlib.nullcontext() if is_same else pytest.raises(ApiError, match="already exists")
    with talking(in_turn(LOST, reply(stored), conflict, reply(stored))) as (api, _), refused:
        assert api.create(pod) == stored


def test_a_repeated_create_accepts_the_object_that_its_first_attempt_creates_late() -> None:
    turns = in_turn(LOST, failure(404, "not found"), failure(409, "already exists"), reply(MAP))
    with talking(turns) as (api, server):
        assert api.create(MAP) == MAP
    assert [each.method for each in server.requests] == ["POST", "GET", "POST", "GET"]


def test_creating_an_existing_object_is_an_immediate_conflict() -> None:
    with talking(in_turn(failure(409, "already exists"))) as (api, server), pytest.raises(ApiError):
        api.create(MAP)
    assert len(server.requests) == 1
