"""The requests of a read-only command, against a real TLS server."""

from __future__ import annotations

import contextlib
import functools
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from kubeboot import read_only
from kubeboot.kube.clients import client, http, pipeline
from kubeboot.kube.clients.api import AnswerTooLarge, ApiTimeout, ApiUnavailable
from tests.fakes import tls
from tests.fakes.ssh_machine import until
from tests.fakes.tls import Reply, Request, reply

PATHS = [f"/{number}" for number in range(20)]


@contextlib.contextmanager
def reading(answer: tls.Answer, *names: str) -> Iterator[tuple[http.Session, tls.Server]]:
    with tls.serving(answer, *names) as server, read_only.scope():
        endpoint = http.Endpoint(server.url, tls.authority().certificate, token="secret")
        with contextlib.closing(http.Session(endpoint, connect_timeout=30.0)) as session:
            yield session, server


def ask_all(session: http.Session) -> list[str]:
    with ThreadPoolExecutor(len(PATHS)) as pool:
        return [
            each.body.decode().strip() for each in pool.map(functools.partial(session.request, "GET"), PATHS)
        ]


def echo(request: Request, **options: bool) -> Reply:
    return Reply(body=request.path.encode().ljust(20_000), **options)


def test_all_requests_are_sent_before_the_first_response(monkeypatch: pytest.MonkeyPatch) -> None:
    sent, send = [], pipeline.TlsStream.send
    monkeypatch.setattr(pipeline.TlsStream, "send", lambda *given: sent.append(send(*given)))
    monkeypatch.setattr(pipeline, "PATIENCE", 60.0)
    with reading(lambda each: until(lambda: len(sent) == len(PATHS)) or echo(each)) as (session, server):
        assert ask_all(session) == PATHS
    assert len({each.connection for each in server.requests}) == 1
    assert {each.headers["Authorization"] for each in server.requests} == {"Bearer secret"}


@pytest.mark.parametrize("ending", ["close", "hang_up"])
@pytest.mark.parametrize("count", [1, 7])
def test_each_request_gets_its_own_response_if_the_connection_ends(ending: str, count: int) -> None:
    with reading(lambda each: echo(each, **{ending: server.requests[count - 1 : count] == [each]})) as (
        session,
        server,
    ):
        assert ask_all(session) == PATHS


def test_a_slow_request_does_not_hold_up_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pipeline, "PATIENCE", 0.02)
    released = threading.Event()
    with (
        reading(lambda each: (each.path != "/slow" or released.wait(60)) and echo(each)) as (session, server),
        ThreadPoolExecutor(1) as pool,
    ):
        slow = pool.submit(session.request, "GET", "/slow", timeout=60)
        until(lambda: bool(server.requests))
        assert ask_all(session) == PATHS
        released.set()
        assert slow.result().body.strip() == b"/slow"


def test_the_limits_of_a_response_apply() -> None:
    with reading(echo) as (session, _), pytest.raises(AnswerTooLarge):
        session.request("GET", "/", max_size=1000)
    released = threading.Event()
    with reading(lambda each: (each.path != "/late" or released.wait(60)) and echo(each)) as (session, _):
        with pytest.raises(ApiTimeout):
            session.request("GET", "/late", timeout=0.02)
        released.set()
        assert session.request("GET", "/next").body.strip() == b"/next"


def test_a_server_with_another_name_gets_no_request() -> None:
    with reading(echo, "other") as (session, server), pytest.raises(ApiUnavailable) as raised:
        session.request("GET", "/")
    assert raised.value.reason == http.UNTRUSTED_CERTIFICATE and not server.requests


def test_only_a_read_only_command_reuses_a_response_and_never_a_failure() -> None:
    statuses = iter((500, 200, 500))
    with tls.serving(lambda _: reply({}, next(statuses))) as server:
        session = http.Session(http.Endpoint(server.url, tls.authority().certificate), connect_timeout=30.0)
        with contextlib.closing(client.Client(session)) as api:
            with read_only.scope():
                assert [api.readiness_problem() is None for _ in range(3)] == [False, True, True]
            assert api.readiness_problem() is not None
