"""An API server that is away for a moment, and one that never was there."""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from collections.abc import Callable, Iterator
from types import SimpleNamespace

import pytest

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
    """What becomes of each try; the last of them for ever."""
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
def test_a_known_api_is_waited_for_ten_seconds(away: Response | ApiConnectionError) -> None:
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
    with pytest.raises(ApiConnectionError):
        RetryPolicy(True, waits.append, 3.0).call(sends(CUT))
    assert 25.0 < sum(waits) < 31.0


def test_an_api_that_never_answered_is_not_waited_for() -> None:
    waits: list[float] = []
    with pytest.raises(ApiConnectionError):
        patient(waits, known=False).call(sends(CUT))
    assert waits == []


def test_who_has_answered_is_known_and_who_stays_away_is_not() -> None:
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
def test_what_passes_is_waited_for_as_long_as_the_server_asks(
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
def test_what_does_not_pass_is_told_at_once(answer: Response) -> None:
    waits: list[float] = []
    assert patient(waits).call(sends(answer, OK)) is answer
    assert waits == []


@pytest.mark.parametrize(("seconds", "times"), [(1.0, 10), (30.0, 3), (3600.0, 0)])
def test_a_server_is_followed_ten_times_and_not_for_ever(seconds: float, times: int) -> None:
    waits: list[float] = []
    who, busy = patient(waits), Response(429, b"", retry_after=seconds)
    assert who.call(sends(busy)) is busy
    assert waits == [seconds] * times
    assert who.call(sends(busy)) is busy
    assert waits == [seconds] * times, "one outage is waited for once"


def test_what_cannot_become_better_is_told_at_once() -> None:
    waits: list[float] = []
    with pytest.raises(ApiUnavailable):
        patient(waits).call(sends(ApiUnavailable("another authority", reason=http.UNTRUSTED_CERTIFICATE)))
    assert waits == []


@contextlib.contextmanager
def away(target: Callable[[socket.socket], None]) -> Iterator[str]:
    """A port behind which there is no API server: what becomes of each connection."""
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
    """As haproxy rejects while it knows no server."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
    connection.close()


def closed(connection: socket.socket) -> None:
    """The handshake's first message is read, and nobody answers it."""
    connection.recv(4096)
    connection.close()


@pytest.mark.parametrize("how", [reset, closed])
def test_a_balancer_without_servers_is_an_api_that_is_away(how: Callable[[socket.socket], None]) -> None:
    with away(how) as url, pytest.raises(ApiConnectionError) as caught:
        client.connect(Endpoint(url, tls.authority().certificate)).create(MAP)
    assert caught.value.reason == ApiUnavailable.reason


def test_a_port_where_nobody_listens_is_an_api_that_is_away() -> None:
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        url = f"https://127.0.0.1:{sock.getsockname()[1]}"
    with pytest.raises(ApiConnectionError, match="connection refused"):
        client.connect(Endpoint(url, tls.authority().certificate)).create(MAP)


def test_a_command_goes_on_when_the_api_server_is_back() -> None:
    waits: list[float] = []
    left = [Reply(hang_up=True), Reply(hang_up=True), Reply(hang_up=True), failure(503, "etcd"), reply(MAP)]
    with tls.serving(lambda _: left.pop(0)) as server:
        session = http.Session(Endpoint(server.url, tls.authority().certificate))
        with contextlib.closing(client.Client(session, patient(waits))) as api:
            assert api.apply(MAP) == MAP
    assert len(server.requests) == 5 and waits


def test_what_was_made_although_the_answer_was_lost_is_found_and_not_refused() -> None:
    """The first request did it, the second finds that; an object of someone else's is a conflict."""
    for there, error in ((MAP | {"more": 1}, None), (MAP | {"kind": "Other"}, ApiError)):
        left = [Reply(hang_up=True), failure(409, "already exists"), reply(there)]
        with tls.serving(lambda _, left=left: left.pop(0)) as server:  # type: ignore[misc]
            session = http.Session(Endpoint(server.url, tls.authority().certificate))
            refused = pytest.raises(error) if error else contextlib.nullcontext()
            with contextlib.closing(client.Client(session, patient([]))) as api, refused:
                assert api.create(MAP) == there
        assert [r.method for r in server.requests] == ["POST", "POST", "GET"]


def test_what_was_there_before_is_a_conflict_at_once() -> None:
    with tls.serving(lambda _: failure(409, "already exists")) as server:
        session = http.Session(Endpoint(server.url, tls.authority().certificate))
        with contextlib.closing(client.Client(session, patient([]))) as api, pytest.raises(ApiError):
            api.create(MAP)
    assert len(server.requests) == 1
