"""`kubeboot open`: shows an addon's web page in the browser, proxied through the API server.

A server on the loopback address forwards requests to the Service, but only for the first browser that opens
its address. For a page with its own login, it forwards whole connections. Nothing is exposed to the network.
"""

from __future__ import annotations

import contextlib
import dataclasses
import http.server
import logging
import secrets
import socket
import socketserver
import threading
from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractContextManager
from http import HTTPStatus
from http.cookies import CookieError, SimpleCookie
from typing import Protocol
from urllib.parse import unquote

from kubeboot.base import errors, unknown
from kubeboot.base.quoting import arg
from kubeboot.components.optional_addons import store_login
from kubeboot.config import addons
from kubeboot.config.addons import Addon
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.clients import port_forward
from kubeboot.kube.clients.api import Api, ApiAccessDenied
from kubeboot.kube.clients.client import Client
from kubeboot.kube.clients.http import Stream
from kubeboot.kube.records import addon_records
from kubeboot.kube.records.addon_records import ObjectKey

COOKIE = "kubeboot-open"
ENTRANCE = "/kubeboot-open/"
LOGIN_HOURS = 8
_FORWARDED = ("accept", "accept-language", "content-type", "range", "if-none-match", "if-modified-since")
"""The request headers that are forwarded to the addon. Cookies are not, because they contain the key."""
_RETURNED = (
    "content-type",
    "content-length",
    "cache-control",
    "etag",
    "last-modified",
    "location",
    "content-range",
    "vary",
)
_WITHOUT_BODY = (HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED)
_LOG = logging.getLogger(__name__)
_MAX_BODY = 16 << 20
_USED = (
    b"this address works once, and another browser or user has used it; stop `kubeboot open` with Ctrl-C,"
    b" and run it again, with --no-browser to choose the browser yourself\n"
)


class Forwarder(Protocol):
    """Forwards a request to the API server; the response is meant for `reader`."""

    def forward(
        self, method: str, path: str, body: bytes | None, headers: Mapping[str, str], reader: socket.socket
    ) -> AbstractContextManager[Stream]: ...


@dataclasses.dataclass(frozen=True)
class _WithLogin:
    """Adds a store's current password to each request. The browser never learns it."""

    api: Client
    secret: ObjectKey

    def forward(
        self, method: str, path: str, body: bytes | None, headers: Mapping[str, str], reader: socket.socket
    ) -> AbstractContextManager[Stream]:
        login = {"Authorization": store_login.authorization(self.api, self.secret)}
        return self.api.forward_to_service(method, path, body, {**headers, **login}, reader)


@dataclasses.dataclass(frozen=True)
class Page:
    """An addon's web page. `path` is its path on the API server, and `root` is the Service's root path."""

    path: str
    root: str

    @classmethod
    def of(cls, path: str) -> Page:
        """Create a page from the path in an addon's description."""
        root, proxy, _ = path.partition("/proxy/")
        return cls(path, f"{root}{proxy.rstrip('/')}")

    def target(self, path: str) -> str:
        """Return the API server path for a request. The API server writes its own paths into a page's links.

        Raise ValueError for a path that would leave the Service and reach the API with admin permissions.
        """
        if ".." in unquote(path.partition("?")[0]).split("/") or not path.startswith("/"):
            raise ValueError(path)
        return path if path.startswith(f"{self.root}/") else f"{self.root}{path}"

    @property
    def service(self) -> tuple[str, str, str]:
        """The namespace, name and port of the page's Service."""
        return port_forward.service_of(self.root)

    @property
    def start(self) -> str:
        """The first path to show."""
        return self.path.removeprefix(self.root) or "/"


class PageServer(http.server.ThreadingHTTPServer):
    """Serves only the first browser that opens `url`.

    Other local users can read `url` in the browser's arguments, so it is exchanged once for another key.
    """

    daemon_threads = True

    def __init__(self, page: Page, api: Forwarder, port: int = 0) -> None:
        super().__init__(("127.0.0.1", port), _Handler)
        self.page, self.api, self.key = page, api, secrets.token_urlsafe(24)
        self.entrance = f"{ENTRANCE}{secrets.token_urlsafe(24)}"
        self.cookie = f"{COOKIE}-{self.server_port}"  # browsers share their cookies between ports
        self._entered = threading.Lock()

    @property
    def url(self) -> str:
        """The address to open."""
        return f"http://127.0.0.1:{self.server_port}{self.entrance}"

    def admit(self) -> bool:
        """Return True for the first call only."""
        return self._entered.acquire(blocking=False)


class _Handler(http.server.BaseHTTPRequestHandler):
    server: PageServer
    protocol_version = "HTTP/1.1"

    def handle(self) -> None:
        """Handle a connection, which the browser may close at any time."""
        with contextlib.suppress(ConnectionError):
            super().handle()

    def do_GET(self) -> None:
        self._answer()

    def do_HEAD(self) -> None:
        self._answer()

    def do_POST(self) -> None:
        self._answer()

    def log_message(self, format: str, *args: object) -> None:
        """Do not log requests: their queries are private to the user."""

    def _answer(self) -> None:
        if self.headers.get("Host") != f"127.0.0.1:{self.server.server_port}":
            self._send(HTTPStatus.FORBIDDEN, b"open the address that kubeboot has printed\n")
        elif self.command == "GET" and secrets.compare_digest(
            self.path.encode(), self.server.entrance.encode()
        ):
            self._enter()
        elif not self._has_key():
            self._send(HTTPStatus.FORBIDDEN, b"open the address that kubeboot has printed\n")
        else:
            self._forward()

    def _enter(self) -> None:
        if self._has_key() or self.server.admit():
            cookie = f"{self.server.cookie}={self.server.key}; HttpOnly; SameSite=Strict; Path=/"
            self._send(HTTPStatus.SEE_OTHER, b"", {"Set-Cookie": cookie, "Location": self.server.page.start})
        else:
            self._send(HTTPStatus.FORBIDDEN, _USED)

    def _has_key(self) -> bool:
        try:
            found = SimpleCookie(self.headers.get("Cookie", "")).get(self.server.cookie)
        except CookieError:
            return False
        return found is not None and secrets.compare_digest(found.value.encode(), self.server.key.encode())

    def _forward(self) -> None:
        length = self.headers.get("Content-Length", "0")
        if not length.isdigit() or int(length) > _MAX_BODY:
            self.close_connection = True
            self._send(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, b"too large\n")
            return
        body = self.rfile.read(int(length)) if self.command == "POST" else None
        headers = {name: self.headers[name] for name in _FORWARDED if name in self.headers}
        try:
            target = self.server.page.target(self.path)
        except ValueError:
            self._send(HTTPStatus.BAD_REQUEST, b"no such path\n")
            return
        try:
            with self.server.api.forward(self.command, target, body, headers, self.connection) as answer:
                self._pass_on(answer)
        except errors.KubebootError as error:
            self._send(HTTPStatus.BAD_GATEWAY, f"{error.message}\n".encode())

    def _pass_on(self, answer: Stream) -> None:
        """Stream the response. If it is truncated, close the connection so that the browser notices."""
        headers = {name.decode().lower(): value.decode("latin-1") for name, value in answer.headers}
        has_body = self.command != "HEAD" and answer.status not in _WITHOUT_BODY
        chunked = has_body and "content-length" not in headers
        self.send_response(answer.status)
        for name in _RETURNED:
            if name in headers:
                self.send_header(name, headers[name])
        if chunked:
            self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        try:
            for part in filter(None, answer.chunks):
                self.wfile.write(b"%x\r\n%b\r\n" % (len(part), part) if chunked else part)
            if chunked:
                self.wfile.write(b"0\r\n\r\n")
        except (errors.KubebootError, OSError) as error:
            _LOG.debug("a response was truncated: %s", error)
            self.close_connection = True

    def _send(self, status: int, body: bytes, headers: Mapping[str, str] | None = None) -> None:
        self.send_response(status)
        for name, value in (headers or {}).items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)


class PortServer(socketserver.ThreadingTCPServer):
    """Forwards whole connections to a pod of the Service, for a page that has its own login."""

    daemon_threads = True
    allow_reuse_address = True  # as an HTTPServer: the next run may want the same --port

    def __init__(self, page: Page, api: Client, port: int = 0) -> None:
        super().__init__(("127.0.0.1", port), _Connection)
        self.page, self.api = page, api

    @property
    def url(self) -> str:
        """The address to open."""
        return f"http://127.0.0.1:{self.server_address[1]}{self.page.start}"


class _Connection(socketserver.BaseRequestHandler):
    server: PortServer

    def handle(self) -> None:
        namespace, service, port = self.server.page.service
        try:
            place = port_forward.find_pod(self.server.api, namespace, service, port)
            self.server.api.forward_port(place, self.request)
        except errors.KubebootError as error:
            body = f"{error.message}\n".encode()
            head = f"HTTP/1.1 502 Bad Gateway\r\nContent-Length: {len(body)}\r\nConnection: close\r\n\r\n"
            with contextlib.suppress(OSError):
                self.request.sendall(head.encode() + body)


def open_page(
    name: str, spec: ClusterSpec, api: Client, show: Callable[[str, str], None], port: int = 0
) -> None:
    """Serve an addon's page until interrupted. `show` receives its address and a login token."""
    addon, secret = _find_in_cluster(name, spec, api)
    page, account = Page.of(addon.description.page), addon.description.login
    forwarder: Forwarder = _WithLogin(api, secret) if secret else api
    server = PortServer(page, api, port) if account else PageServer(page, forwarder, port)
    with server:
        show(server.url, _new_token(api, account) if account else "")
        with contextlib.suppress(KeyboardInterrupt):
            server.serve_forever()


def preview(name: str, spec: ClusterSpec, api: Client, port: int = 0) -> tuple[str, ...]:
    """Describe what `open_page` would do, or raise the error with which it would refuse."""
    addon, _ = _find_in_cluster(name, spec, api)
    serve = f"serve the page of {addon.name} on {f'port {port}' if port else 'a free port'} of 127.0.0.1"
    if account := addon.description.login:
        return (serve, f"issue a token for the ServiceAccount {account}, valid for {LOGIN_HOURS} hours")
    return (serve,)


def _find_in_cluster(name: str, spec: ClusterSpec, api: Client) -> tuple[Addon, ObjectKey | None]:
    """Return the addon, and the Secret with its password if it is a store that requires one."""
    enabled = {record.name: record for record in addon_records.read_all(api) if record.enabled}
    addon = find_page(addons.available(addon_records.with_enabled(spec, api)), enabled, name)
    secret = store_login.find(addon.name, enabled[addon.name].objects)
    if not addon.description.login:
        _require_permission(api, addon.description.page, secret)
    return addon, secret


def _require_permission(api: Client, path: str, secret: ObjectKey | None) -> None:
    """Raise ApiAccessDenied if the user may not open the page. The browser shows any other problem."""
    answer = unknown.attempt(lambda: store_login.ask(api, path, secret))
    error = answer.error if isinstance(answer, unknown.Unknown) else None
    if isinstance(error, ApiAccessDenied) and error.is_personal:
        raise error


def _new_token(api: Api, account: str) -> str:
    """Create a ServiceAccount token for a page that has its own login."""
    namespace, _, name = account.partition("/")
    request = rbac.token_request(name, namespace, seconds=LOGIN_HOURS * 3600)
    return str(api.create(request)["status"]["token"])


def find_page(known: Mapping[str, Addon], enabled: Collection[str], name: str) -> Addon:
    """Return the enabled addon with a page and this name or alias. Raise UsageProblem if there is none."""
    with_page = [addon for addon in known.values() if addon.description.page]
    found = [addon for addon in with_page if name in (addon.name, addon.description.alias)]
    if not found:
        pages = ", ".join(addon.description.alias or addon.name for addon in with_page)
        hint = f"these addons have a web page: {pages}"
        raise errors.UsageProblem(f"{name} has no web page", hint=hint, reason="KB_ADDON")
    for addon in found:
        if addon.name in enabled:
            return addon
    raise errors.UsageProblem(
        f"{found[0].name} is not enabled",
        hint=f"run `kubeboot addon enable {arg(found[0].name)}`",
        reason="KB_ADDON",
    )
