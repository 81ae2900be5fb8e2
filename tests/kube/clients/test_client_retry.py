"""Retries for an API server that is briefly unavailable, and for one that has never responded."""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from collections.abc import Callable, Iterator
from types import SimpleNamespace

import pytest

from kubeboot import timeouts
from kubeboot.kube.clients import client, http, retries
from kubeboot.kube.clients.api import ApiConnectionError, ApiError, ApiTimeout, ApiUnavailable
from kubeboot.kube.clients.http import Endpoint, Response
from kubeboot.kube.clients.retries import RetryPolicy
from tests.fakes import tls
from tests.fakes.tls import Reply, failure, reply

MAP = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "x", "namespace": "here"}}
OK = Response(200, b"{}")
CUT = ApiConnectionError("cut")


def sends(*turns: Response | Exception) -> Callable[[], Response]:
    """Return a send function that produces these outcomes in order, and then repeats the last one."""
    left = list(turns)

    def send() -> Response:
        turn = left.pop(0) if len(left) > 1 else left[0]
        if isinstance(turn, Exception):
            raise turn
        return turn

    return send


def patient(waits: list[float], *, known: bool = True) -> RetryPolicy:
    return RetryPolicy(known, waits.append)


@pytest.mark.parametrize("away", [CUT, CUT, Response(503, b""), Response(429, b""), Response(504, b"")])
def test_an_api_that_has_responded_before_is_retried_for_ten_seconds(
    away: Response | ApiConnectionError,
) -> None:
    waits: list[float] = []
    assert patient(waits).call(sends(*[away] * 20, OK)) is OK
    assert 9.0 < sum(waits) < 11.0


def test_timeouts_are_retried_only_while_a_server_recovers(monkeypatch: pytest.MonkeyPatch) -> None:
    policy, hangs = patient([]), ApiTimeout("timed out")
    policy.record_readiness(is_ready=True)
    with pytest.raises(ApiTimeout):
        policy.call(sends(hangs, OK))

    policy.record_readiness(is_ready=False)
    policy.record_readiness(is_ready=True)
    assert policy.call(sends(hangs, hangs, OK)) is OK

    later = time.monotonic() + retries.RECOVERY_SECONDS
    monkeypatch.setattr(retries, "time", SimpleNamespace(monotonic=lambda: later))
    with pytest.raises(ApiTimeout):
        policy.call(sends(hangs, OK))


def test_a_slow_machine_is_given_more_time() -> None:
    waits: list[float] = []
    with timeouts.scaled_by(3), pytest.raises(ApiConnectionError):
        RetryPolicy(True, waits.append).call(sends(CUT))
    assert 25.0 < sum(waits) < 31.0


def test_an_api_that_has_never_responded_is_not_retried() -> None:
    waits: list[float] = []
    with pytest.raises(ApiConnectionError):
        patient(waits, known=False).call(sends(CUT))
    assert waits == []


def test_retries_start_after_a_first_response_and_stop_after_a_lasting_outage() -> None:
    waits: list[float] = []
    who = patient(waits, known=False)
    assert who.call(sends(Response(403, b""))).status == 403
    with pytest.raises(ApiConnectionError):
        who.call(sends(CUT))
    assert len(waits) == len(retries.FIRST_PAUSES) + retries.RETRIES
    with pytest.raises(ApiConnectionError):
        who.call(sends(CUT))
    assert len(waits) == len(retries.FIRST_PAUSES) + retries.RETRIES, "one outage is waited for once"


@pytest.mark.parametrize(
    ("answer", "waited"),
    [
        (Response(429, b"", retry_after=8.0), [8.0, 8.0]),
        (Response(500, b"", retry_after=2.0), [2.0, 2.0]),
        (Response(502, b"", retry_after=2.0), [2.0, 2.0]),
        (Response(500, b'{"message": "etcdserver: leader changed"}'), [0.2, 0.5]),
        (Response(500, b'{"message": "etcdserver: request timed out"}'), [0.2, 0.5]),
        (Response(500, b'{"message": "rpc error: etcdserver: no leader"}'), [0.2, 0.5]),
    ],
)
@pytest.mark.parametrize("known", [True, False])
def test_transient_errors_are_retried_with_the_delay_that_the_server_requests(
    answer: Response, waited: list[float], known: bool
) -> None:
    waits: list[float] = []
    assert patient(waits, known=known).call(sends(answer, answer, OK)) is OK
    assert waits == waited


@pytest.mark.parametrize(
    "answer",
    [
        Response(500, b""),
        Response(500, b'{"message": "etcdserver: mvcc: database space exceeded"}'),
        Response(409, b"", retry_after=1.0),
        Response(429, b'{"details": {"causes": [{"reason": "DisruptionBudget"}]}}', retry_after=10.0),
    ],
)
def test_permanent_errors_are_returned_immediately(answer: Response) -> None:
    waits: list[float] = []
    assert patient(waits).call(sends(answer, OK)) is answer
    assert waits == []


@pytest.mark.parametrize(("seconds", "times"), [(1.0, 10), (30.0, 3), (3600.0, 0)])
def test_retry_after_is_honoured_at_most_ten_times_and_for_a_limited_time(seconds: float, times: int) -> None:
    waits: list[float] = []
    who, busy = patient(waits), Response(429, b"", retry_after=seconds)
    assert who.call(sends(busy)) is busy
    assert waits == [seconds] * times
    assert who.call(sends(busy)) is busy
    assert waits == [seconds] * times, "one outage is waited for once"


def test_an_untrusted_certificate_is_not_retried() -> None:
    waits: list[float] = []
    with pytest.raises(ApiUnavailable):
        patient(waits).call(sends(ApiUnavailable("another authority", reason=http.UNTRUSTED_CERTIFICATE)))
    assert waits == []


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


def test_a_port_without_a_listener_is_a_connection_error() -> None:
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        url = f"https://127.0.0.1:{sock.getsockname()[1]}"
    with pytest.raises(ApiConnectionError, match="connection refused"):
        client.connect(Endpoint(url, tls.authority().certificate)).create(MAP)


def test_a_request_succeeds_once_the_api_server_recovers() -> None:
    waits: list[float] = []
    left = [Reply(hang_up=True), Reply(hang_up=True), Reply(hang_up=True), failure(503, "etcd"), reply(MAP)]
    with tls.serving(lambda _: left.pop(0)) as server:
        session = http.Session(Endpoint(server.url, tls.authority().certificate))
        with contextlib.closing(client.Client(session, patient(waits))) as api:
            assert api.apply(MAP) == MAP
    assert len(server.requests) == 5 and waits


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
    left = [Reply(hang_up=True), failure(409, "already exists"), reply(stored)]
    with tls.serving(lambda _: left.pop(0)) as server:
        session = http.Session(Endpoint(server.url, tls.authority().certificate))
        refused = contextlib.nullcontext() if is_same else pytest.raises(ApiError, match="already exists")
        with contextlib.closing(client.Client(session, patient([]))) as api, refused:
            assert api.create(pod) == stored


def test_a_retried_create_accepts_the_object_that_its_first_attempt_created() -> None:
    """The first request creates the object and the retry finds it. A different object is a conflict."""
    for there, error in ((MAP | {"more": 1}, None), (MAP | {"kind": "Other"}, ApiError)):
        left = [Reply(hang_up=True), failure(409, "already exists"), reply(there)]
        with tls.serving(lambda _, left=left: left.pop(0)) as server:  # type: ignore[misc]
            session = http.Session(Endpoint(server.url, tls.authority().certificate))
            refused = pytest.raises(error) if error else contextlib.nullcontext()
            with contextlib.closing(client.Client(session, patient([]))) as api, refused:
                assert api.create(MAP) == there
        assert [r.method for r in server.requests] == ["POST", "POST", "GET"]


def test_creating_an_existing_object_is_an_immediate_conflict() -> None:
    with tls.serving(lambda _: failure(409, "already exists")) as server:
        session = http.Session(Endpoint(server.url, tls.authority().certificate))
        with contextlib.closing(client.Client(session, patient([]))) as api, pytest.raises(ApiError):
            api.create(MAP)
    assert len(server.requests) == 1
