"""`kubeboot open` gives one browser access to one Service, and to no other part of the API."""

from __future__ import annotations

import contextlib
import http.client
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import pytest

from kubeboot.base import errors
from kubeboot.config import addons
from kubeboot.kube.clients.api import ApiUnavailable
from kubeboot.kube.clients.http import Stream
from kubeboot.operations.addons.open_page import Page, PageServer, find_page

ROOT = "/api/v1/namespaces/monitoring/services/store:8428/proxy"
PAGE = Page.of(f"{ROOT}/vmui/")


class Upstream:
    """A fake API server that records its requests."""

    def __init__(self) -> None:
        self.asked: list[tuple[str, str, bytes | None, Mapping[str, str]]] = []
        self.parts: Callable[[], Iterator[bytes]] = lambda: iter([b"<html>"])

    @contextlib.contextmanager
    def forward(
        self, method: str, path: str, body: bytes | None, headers: Mapping[str, str], reader: socket.socket
    ) -> Iterator[Stream]:
        self.asked.append((method, path, body, headers))
        yield Stream(200, ((b"Content-Type", b"text/html"), (b"Audit-Id", b"1")), self.parts())


@pytest.fixture
def upstream() -> Upstream:
    return Upstream()


@pytest.fixture
def server(upstream: Upstream) -> Iterator[PageServer]:
    with PageServer(PAGE, upstream) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def ask(
    server: PageServer, path: str, method: str = "GET", body: bytes | None = None, **headers: str
) -> http.client.HTTPResponse:
    with contextlib.closing(
        http.client.HTTPConnection("127.0.0.1", server.server_port, timeout=5)
    ) as connection:
        connection.request(method, path, body, headers)
        with connection.getresponse() as answer:
            answer.read()
        return answer


def log_in(server: PageServer) -> str:
    """Open the printed URL, and return the cookie that it sets."""
    answer = ask(server, server.url.partition(str(server.server_port))[2])
    assert (answer.status, answer.headers["Location"]) == (303, "/vmui/")
    return str(answer.headers["Set-Cookie"]).partition(";")[0]


def test_the_start_url_of_a_page_can_have_a_fragment() -> None:
    """A fragment stays in the browser, so it is not part of the Service's path."""
    assert Page.of(f"{ROOT}/vmui/#/dashboards").start == "/vmui/#/dashboards"


def test_the_printed_url_opens_the_page(server: PageServer, upstream: Upstream) -> None:
    cookie = log_in(server)
    answer = ask(server, "/vmui/?a=b", Cookie=cookie, Accept="text/html")
    assert (answer.status, answer.headers["Content-Type"], answer.headers["Audit-Id"]) == (
        200,
        "text/html",
        None,
    )
    assert ask(server, f"{ROOT}/vmui/x.js", Cookie=cookie).status == 200
    assert ask(server, "/api/v1/query", "POST", b"query=up", Cookie=cookie).status == 200
    assert upstream.asked == [
        ("GET", f"{ROOT}/vmui/?a=b", None, {"accept": "text/html"}),
        ("GET", f"{ROOT}/vmui/x.js", None, {}),
        ("POST", f"{ROOT}/api/v1/query", b"query=up", {}),
    ]


def test_the_printed_url_admits_only_the_first_browser(server: PageServer) -> None:
    entrance = urlsplit(server.url).path
    assert ask(server, entrance, "HEAD").status == 403, "a link preview does not use it up"
    with ThreadPoolExecutor(4) as pool:
        answers = list(pool.map(lambda _: ask(server, entrance), range(4)))
    (cookie,) = [each.headers["Set-Cookie"].partition(";")[0] for each in answers if each.status != 403]
    name, key = cookie.partition("=")[0], entrance.rpartition("/")[2]
    assert ask(server, "/vmui/", Cookie=f"{name}={key}").status == 403
    assert ask(server, entrance, Cookie=cookie).status == 303
    assert ask(server, "/vmui/", Cookie=cookie).status == 200


def test_two_pages_in_one_browser_have_different_cookies(server: PageServer, upstream: Upstream) -> None:
    """A browser sends a cookie to every port, and cannot enter again to get back a replaced one."""
    with PageServer(PAGE, upstream) as other:
        assert log_in(server).partition("=")[0] != other.cookie


def test_a_streaming_response_reaches_the_browser_line_by_line(
    server: PageServer, upstream: Upstream
) -> None:
    """The live tailing of VictoriaLogs needs this."""
    was_read = threading.Event()

    def tail() -> Iterator[bytes]:
        yield b"first\n"
        assert was_read.wait(10)
        yield b"second\n"

    upstream.parts = tail
    connection = http.client.HTTPConnection("127.0.0.1", server.server_port, timeout=10)
    connection.request("GET", "/select/logsql/tail", headers={"Cookie": log_in(server)})
    with connection.getresponse() as answer:
        assert answer.readline() == b"first\n"
        was_read.set()
        assert answer.read() == b"second\n"
    connection.close()


def test_an_interrupted_response_is_incomplete_for_the_browser(
    server: PageServer, upstream: Upstream
) -> None:
    def cut() -> Iterator[bytes]:
        yield b"begun"
        raise ApiUnavailable("connection closed")

    upstream.parts = cut
    with pytest.raises(http.client.IncompleteRead) as caught:
        ask(server, "/vmui/", Cookie=log_in(server))
    assert caught.value.partial == b"begun"


@pytest.mark.parametrize("cookie", ["", "kubeboot-open=guess", "kubeboot-open"])
def test_a_request_without_the_right_cookie_is_refused(
    server: PageServer, upstream: Upstream, cookie: str
) -> None:
    assert ask(server, "/vmui/", Cookie=cookie).status == 403
    assert ask(server, "/kubeboot-open/guess", Cookie=cookie).status == 403
    assert upstream.asked == []


def test_a_request_with_another_host_header_is_refused(server: PageServer, upstream: Upstream) -> None:
    """With DNS rebinding, a website could point its own name at this computer and read the response."""
    assert ask(server, "/vmui/", Cookie=log_in(server), Host="example.org").status == 403
    assert upstream.asked == []


@pytest.mark.parametrize("path", ["/../../secrets", "/vmui/%2e%2e/%2E./x", f"{ROOT}/../../x"])
def test_the_page_reaches_no_other_part_of_the_api(server: PageServer, upstream: Upstream, path: str) -> None:
    assert ask(server, path, Cookie=log_in(server)).status == 400
    assert upstream.asked == []


def test_the_page_reads_other_api_paths_only_within_its_service() -> None:
    assert PAGE.target("/api/v1/secrets") == f"{ROOT}/api/v1/secrets"


@pytest.mark.parametrize(
    ("name", "enabled", "expected"),
    [
        ("monitoring", {"victoria-metrics"}, "victoria-metrics"),
        ("victoria-logs", {"victoria-logs"}, "victoria-logs"),
        ("monitoring", {"victoria-logs"}, "victoria-metrics is not enabled"),
        ("metallb", {"metallb"}, "metallb has no web page"),
    ],
)
def test_a_page_is_found_by_the_name_or_alias_of_its_addon(
    name: str, enabled: set[str], expected: str
) -> None:
    try:
        found = find_page(addons.shipped(), enabled, name).name
    except errors.UsageProblem as error:
        found = error.message
    assert found == expected
