"""The API client's connections: reuse, sharing, timeouts and verification of the server."""

from __future__ import annotations

import concurrent.futures
import contextlib
import datetime
import socket
import ssl
import threading
import time
from collections.abc import Iterator

import pytest

from kubeboot.base import clocks, errors, waiting
from kubeboot.kube.bootstrap import discovery
from kubeboot.kube.clients import answers, client, http
from kubeboot.kube.clients.api import ApiUnavailable
from kubeboot.kube.clients.http import Endpoint
from kubeboot.pki import kubeconfig
from tests.fakes import tls
from tests.fakes.tls import Reply, reply
from tests.kube.support import MAP, TOKEN, always, endpoint, in_turn, scaled_session, talking


@pytest.fixture(autouse=True)
def single_attempts() -> Iterator[None]:
    """These tests concern one request. Within a wait, a new server is asked only once."""
    with waiting.probing():
        yield


def test_the_readiness_check_closes_its_connection() -> None:
    def serve(server: socket.socket) -> bytes:
        caller, _ = server.accept()
        with caller:
            caller.settimeout(60.0)
            asked = caller.recv(4096)
            caller.sendall(b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n")
            return asked.partition(b"\r\n")[0] + caller.recv(1)

    with socket.create_server(("127.0.0.1", 0)) as server, concurrent.futures.ThreadPoolExecutor(1) as pool:
        asked = pool.submit(serve, server)
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        assert client.readiness_problem(Endpoint(url)) == f"{url}/readyz responds with status 503"
        assert asked.result() == b"GET /readyz HTTP/1.1"


def test_a_server_that_has_not_loaded_rbac_yet_is_reported_as_starting() -> None:
    forbidden = b'{"kind":"Status","message":"forbidden: User \\"kubernetes-admin\\" cannot get path"}'
    assert answers.readyz_failure("https://a/readyz", 403, forbidden) == (
        "https://a/readyz responds with status 403: it is starting: RBAC is not loaded yet"
    )
    assert answers.readyz_failure(
        "https://a/readyz", 500, b"[+]ping ok\n[-]etcd failed: reason withheld\n"
    ) == ("https://a/readyz responds with status 500: etcd")


def test_the_readiness_check_does_not_raise_if_the_connection_is_refused() -> None:
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        url = f"https://127.0.0.1:{sock.getsockname()[1]}"
    api = client.connect(Endpoint(url, tls.authority().certificate))
    assert api.readiness_problem() == f"{url} does not answer: connection refused"


def test_a_stale_connection_is_reopened() -> None:
    with talking(in_turn(reply(MAP), Reply(hang_up=True), reply(MAP))) as (api, server):
        api.get("v1", "Node", "x")
        assert api.get("v1", "Node", "x") == MAP
    assert server.requests[0].connection == server.requests[1].connection
    assert server.requests[2].connection != server.requests[1].connection


def test_a_post_is_not_sent_twice() -> None:
    with talking(always(Reply(hang_up=True))) as (api, server), pytest.raises(ApiUnavailable):
        api.create(MAP)
    assert len(server.requests) == 1


def test_many_threads_share_a_few_connections() -> None:
    answer = lambda request: reply({"path": request.path})  # noqa: E731
    with talking(answer) as (api, server), concurrent.futures.ThreadPoolExecutor(16) as pool:
        names = [f"n{number}" for number in range(64)]
        found = list(pool.map(lambda name: api.get("v1", "Node", name), names))
    assert [obj and obj["path"] for obj in found] == [f"/api/v1/nodes/{name}" for name in names]
    assert len({request.connection for request in server.requests}) <= http.CONNECTIONS


def test_a_certificate_from_another_ca_is_rejected() -> None:
    with tls.serving(always(reply({})), signer=tls.authority("other")) as server:
        api = client.connect(endpoint(server))
        with pytest.raises(ApiUnavailable) as caught:
            api.get("v1", "Node", "x")
    assert caught.value.reason == http.UNTRUSTED_CERTIFICATE
    assert "is not trusted" in caught.value.message
    assert server.requests == []


@pytest.mark.parametrize(("hours", "told"), [(-48, "expired"), (1, "not yet valid")])
def test_an_expired_or_not_yet_valid_certificate_gets_a_hint_about_the_clock(hours: int, told: str) -> None:
    at = clocks.utc_now() + datetime.timedelta(hours=hours)
    with tls.serving(always(reply({})), at=at) as server:
        api = client.connect(endpoint(server))
        with pytest.raises(ApiUnavailable, match=told) as caught:
            api.get("v1", "Node", "x")
    assert caught.value.reason == http.CERTIFICATE_DATES
    assert "timedatectl" in (caught.value.hint or "")


def test_every_timeout_of_a_request_is_scaled(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http, "CONNECT", 60.0)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        server = f"https://127.0.0.1:{silent.getsockname()[1]}"
        began = time.monotonic()
        assert "timed out" in (
            client.Client(scaled_session(Endpoint(server), 0.005)).readiness_problem() or ""
        )
    assert time.monotonic() - began < 30.0


def test_a_certificate_for_another_name_is_accepted_only_with_tls_server_name() -> None:
    with tls.serving(always(reply(MAP)), "kubernetes") as server:
        with pytest.raises(ApiUnavailable, match="not valid for"):
            client.connect(endpoint(server)).get("v1", "Node", "x")
        with contextlib.closing(client.connect(endpoint(server, tls_server_name="kubernetes"))) as api:
            assert api.get("v1", "Node", "x") == MAP


def test_a_server_that_does_not_use_tls_is_a_tls_failure() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=_greet, args=(listener,))
        thread.start()
        api = client.connect(
            Endpoint(f"https://127.0.0.1:{listener.getsockname()[1]}", tls.authority().certificate)
        )
        with pytest.raises(ApiUnavailable) as caught:
            api.get("v1", "Node", "x")
        thread.join()
    assert caught.value.reason == http.TLS_FAILED


@pytest.mark.parametrize(
    ("sent", "problem"),
    [(b"0" * (1 << 17), "sent more than 64 KiB in one response"), (b"0", "too slow, only")],
)
def test_an_endless_response_is_aborted(sent: bytes, problem: str) -> None:
    """The `/readyz` response comes from a server that is not an API server."""

    def send(server: socket.socket) -> None:
        caller, _ = server.accept()
        with caller, contextlib.suppress(OSError):
            caller.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            while True:
                caller.sendall(sent)
                time.sleep(0.01)

    with socket.create_server(("127.0.0.1", 0)) as server, concurrent.futures.ThreadPoolExecutor(1) as pool:
        pool.submit(send, server)
        session = scaled_session(Endpoint(f"http://127.0.0.1:{server.getsockname()[1]}"), 0.2)
        with contextlib.closing(client.Client(session)) as api:
            assert problem in str(api.readiness_problem())


def test_waiting_for_a_free_connection_does_not_count_towards_the_request_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(http, "CONNECTIONS", 1)
    arrived = threading.Event()

    def answer(request: tls.Request) -> Reply:
        if request.path == "/slow":
            arrived.set()
            time.sleep(1.1)
        return reply({})

    with (
        tls.serving(answer) as server,
        contextlib.closing(http.Session(endpoint(server))) as session,
        concurrent.futures.ThreadPoolExecutor(1) as pool,
    ):
        slow = pool.submit(session.request, "GET", "/slow")
        assert arrived.wait(10)
        assert session.request("GET", "/quick", timeout=1.0).status == 200
        assert slow.result().status == 200


def test_streams_do_not_use_up_the_connections_of_other_streams_or_requests(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A dashboard page opens more WebSockets than a session has connections for requests."""
    monkeypatch.setattr(http, "CONNECTIONS", 2)
    upgraded = Reply(101, headers={"Connection": "upgrade", "Upgrade": "websocket"})
    with (
        tls.serving(lambda request: upgraded if request.path == "/ws" else reply({})) as server,
        contextlib.closing(scaled_session(endpoint(server), 30.0)) as session,
        contextlib.ExitStack() as open_streams,
    ):
        headers = {"Connection": "upgrade", "Upgrade": "websocket"}
        for _ in range(4):
            open_streams.enter_context(session.upgrade("/ws", headers))
        assert session.request("GET", "/").status == 200
        with session.stream("GET", "/", None, {}, 5.0) as answer:
            assert b"".join(answer.chunks) == b"{}"


def test_a_forwarded_query_may_take_longer_than_a_normal_request(monkeypatch: pytest.MonkeyPatch) -> None:
    """VictoriaMetrics and VictoriaLogs allow 30 s. This test scales all timeouts to one twentieth."""
    monkeypatch.setattr(http, "CONNECT", 600.0)

    def answer(request: tls.Request) -> Reply:
        time.sleep(0.8)
        return reply({})

    with tls.serving(answer) as server:
        session = scaled_session(endpoint(server), 0.05)
        with (
            contextlib.closing(client.Client(session)) as api,
            api.forward("GET", "/select/logsql/query", None, {}) as found,
        ):
            assert (found.status, b"".join(found.chunks)) == (200, b"{}")


def _greet(listener: socket.socket) -> None:
    connection, _ = listener.accept()
    with connection:
        connection.sendall(b"SSH-2.0-OpenSSH_9.2\r\n" * 3)


def test_a_server_that_never_responds_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http, "CONNECT", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        api = client.connect(
            Endpoint(f"https://127.0.0.1:{listener.getsockname()[1]}", tls.authority().certificate)
        )
        assert api.readiness_problem() == f"{api.server} does not answer: timed out"


def test_a_server_that_has_responded_gets_more_time_for_a_new_connection() -> None:
    timeouts = []

    def dial(address: str, port: int, timeout: float) -> socket.socket:
        timeouts.append(timeout)
        return http.dial_directly(address, port, timeout)

    with tls.serving(always(reply(MAP))) as server:
        session = http.Session(endpoint(server), dial)
        for _ in range(2):
            with contextlib.closing(session):
                assert session.request("GET", "/", timeout=100 * http.CONNECT).status == 200
    assert timeouts[1] == pytest.approx(100 * timeouts[0])


def test_an_intermediate_ca_is_trusted_without_its_issuer() -> None:
    company = tls.intermediate("Example etcd", tls.authority("Example Root"))
    with tls.serving(always(reply(MAP)), signer=company) as server:
        named = Endpoint(server.url, company.certificate, tls_server_name="kubernetes")
        with contextlib.closing(client.connect(named)) as api:
            assert api.get("v1", "Node", "x") == MAP


def test_an_in_memory_client_certificate_is_used() -> None:
    me = tls.issued(tls.authority("clients"), "me")
    with tls.serving(always(reply(MAP)), clients=tls.authority("clients").certificate) as server:
        named = endpoint(server, certificate=me.certificate, key=me.key)
        with contextlib.closing(client.connect(named)) as api:
            assert api.get("v1", "Node", "x") == MAP
        with pytest.raises(ApiUnavailable):
            client.connect(endpoint(server)).get("v1", "Node", "x")


def test_a_ca_that_is_not_a_certificate_is_a_configuration_error() -> None:
    with pytest.raises(errors.ConfigInvalid, match="cannot be read"):
        client.connect(Endpoint("https://127.0.0.1:1", b"nonsense")).get("v1", "Node", "x")


def test_connections_are_opened_by_the_given_dial_function() -> None:
    """The URL's address is only passed to the dial function."""
    asked: list[tuple[str, int]] = []
    with tls.serving(always(reply(MAP))) as server:

        def dial(host: str, port: int, timeout: float) -> socket.socket:
            asked.append((host, port))
            return socket.create_connection(("127.0.0.1", server.port), timeout)

        far = Endpoint("https://10.9.8.7:6443", tls.authority().certificate, tls_server_name="kubernetes")
        with contextlib.closing(client.connect(far, dial)) as api:
            assert api.get("v1", "Node", "x") == MAP
    assert asked == [("10.9.8.7", 6443)]


def test_an_error_from_the_dial_function_is_reported() -> None:
    def dial(host: str, port: int, timeout: float) -> socket.socket:
        raise errors.Unreachable("cp-1 is gone")

    api = client.connect(Endpoint("https://10.9.8.7:6443", tls.authority().certificate), dial)
    assert api.readiness_problem() == "cp-1 is gone"


def config(server: str, **more: object) -> bytes:
    made = kubeconfig.Kubeconfig("k", server, tls.authority().certificate, user="me", **more)  # type: ignore[arg-type]
    return kubeconfig.encode(made)


def test_a_client_is_created_from_a_kubeconfig() -> None:
    with tls.serving(always(reply(MAP)), "kubernetes") as server:
        data = config(server.url, token=TOKEN, tls_server_name="kubernetes")
        with contextlib.closing(client.from_kubeconfig(data)) as api:
            assert api.get("v1", "Node", "x") == MAP


def test_a_kubelet_kubeconfig_can_be_used_with_another_server() -> None:
    me = tls.issued(tls.authority("clients"), "me")
    data = config("https://192.0.2.1:6443", certificate_file="/pki/me.pem", key_file="/pki/me.pem")
    files = {"/pki/me.pem": me.certificate + me.key}
    with (
        tls.serving(always(reply(MAP)), clients=tls.authority("clients").certificate) as server,
        contextlib.closing(client.from_kubeconfig(data, read=files.get, server=server.url)) as api,
    ):
        assert api.get("v1", "Node", "x") == MAP


def test_a_file_that_is_not_a_kubeconfig_is_rejected() -> None:
    with pytest.raises(errors.ConfigInvalid, match="not a kubeconfig"):
        client.from_kubeconfig(b"hello: world")


def test_an_endpoint_does_not_print_its_secrets() -> None:
    shown = repr(Endpoint("https://x", key=b"SECRETKEY", token=TOKEN))
    assert "SECRETKEY" not in shown and TOKEN not in shown


@pytest.mark.parametrize(
    ("reason", "why"),
    [
        ("TLSV13_ALERT_CERTIFICATE_REQUIRED", "it requires a client certificate, as etcd does"),
        ("SSLV3_ALERT_BAD_CERTIFICATE", "it requires a client certificate, as etcd does"),
        ("WRONG_VERSION_NUMBER", "it does not use TLS"),
    ],
)
def test_joining_at_an_etcd_or_non_tls_port_reports_what_listens_there(reason: str, why: str) -> None:
    error = ssl.SSLError(1, reason)
    error.reason = reason
    told = http.request_error("https://10.0.0.11:2379", error)
    assert isinstance(told, ApiUnavailable)
    assert discovery.unverified_server("10.0.0.11:2379", told).message.endswith(f"API server: {why}")
