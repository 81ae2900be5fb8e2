"""HTTP to API servers and etcd: connections, TLS, and their errors."""

from __future__ import annotations

import base64
import contextlib
import ctypes
import dataclasses
import datetime
import email.utils
import errno
import json
import math
import socket
import ssl
import tempfile
import threading
from collections.abc import Callable, Hashable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Protocol, TypeVar
from urllib.parse import unquote, urlsplit

from kubeboot.base import errors, outages, system, timeouts, tls
from kubeboot.base.answer_limits import AnswerLimits, TooLarge, TooSlow, from_socket
from kubeboot.base.connections import TLS_CLOSED, dial
from kubeboot.base.quoting import arg
from kubeboot.kube.clients.api import (
    AnswerTooLarge,
    ApiConnectionError,
    ApiTimeout,
    ApiUnavailable,
    CertificateRequired,
)
from kubeboot.pki import addresses

if TYPE_CHECKING:
    import httpcore2

T = TypeVar("T")


# TCP connections: from this machine, or from another one (HostView.dial).

_MAX_HEAD = 1 << 14

Dialler = Callable[[str, int, float], socket.socket]
"""Connects to (address, port) within a timeout in seconds; OSError or errors.Unreachable when it cannot."""


dial_directly: Dialler = dial


def via_proxy(proxy: str, dialler: Dialler) -> Dialler:
    """Connect through an HTTP proxy with CONNECT (RFC 9110, 9.3.6)."""
    url = urlsplit(proxy)
    user_and_password = ":".join(unquote(part) for part in (url.username or "", url.password or ""))
    authorization = (
        f"Proxy-Authorization: Basic {base64.b64encode(user_and_password.encode()).decode()}\r\n"
        if url.username
        else ""
    )

    def tunnel(address: str, port: int, timeout: float) -> socket.socket:
        sock = dialler(url.hostname or "", url.port or 80, timeout)
        try:
            target = addresses.join(address, port)
            sock.sendall(f"CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{authorization}\r\n".encode())
            head = _read_head(sock, AnswerLimits(timeout, _MAX_HEAD))
            status = b"".join(head.split(None, 2)[1:2]).decode(errors="replace")
            if not status.startswith("2"):
                code = errno.EACCES if status.startswith("4") else errno.ECONNREFUSED
                raise OSError(code, f"the proxy {url.hostname} returned {status or 'nothing'}")
        except BaseException:
            sock.close()
            raise
        return sock

    return tunnel


def _read_head(sock: socket.socket, limits: AnswerLimits) -> bytes:
    """Read an answer's status and headers, and no byte after them."""
    head, read = b"", from_socket(sock, 1)
    while not head.endswith(b"\r\n\r\n") and len(head) < _MAX_HEAD and (byte := limits.receive(read)):
        head += byte
    return head


# HTTPS requests to one server, from any thread, over kept-alive connections.
#
# They use httpcore2, which accepts connections that were dialled elsewhere, such as through another machine.
# It is imported with the first request.

CONNECT = 1.0
"""Seconds for a TCP connection, and again for the TLS handshake, until the server has responded once.

Each timeout doubles it, and after a response the request's own timeout applies: the server may be busy.
"""
_MAX_DOUBLINGS = 2
ANSWER = 10.0
"""Seconds to wait for an answer, and for each byte of it."""
MAX_ANSWER = 16 << 20
"""Bytes. The largest objects have 1.5 MB, the limit of etcd."""
CONNECTIONS = 8
"""The maximum for one session's requests. Streams have connections of their own."""
_IDLE_STREAMS = 12
"""The connections that stay open for further streams, so that repeated watches need no handshakes."""


@dataclasses.dataclass(frozen=True)
class Response:
    """A response with its whole body."""

    status: int
    body: bytes
    retry_after: float | None = None
    date: float | None = None
    """The server's clock, in whole seconds since the epoch."""


@dataclasses.dataclass(frozen=True)
class Stream:
    """A streamed response. `chunks` raises ApiUnavailable when the connection breaks."""

    status: int
    headers: tuple[tuple[bytes, bytes], ...]
    chunks: Iterator[bytes]


class UpgradeRefused(ApiUnavailable):
    """The server has responded, but has not switched to the requested protocol."""

    def __init__(self, server: str, response: Response) -> None:
        why = response.body.decode(errors="replace").strip()
        super().__init__(f"{server} does not answer: HTTP {response.status}: {why}")
        self.response = response


class Session:
    """Sends requests to one endpoint. The first request opens the connection."""

    def __init__(
        self, endpoint: Endpoint, dialler: Dialler = dial_directly, *, connect_timeout: float | None = None
    ) -> None:
        self.endpoint = endpoint
        self._dialler = via_proxy(endpoint.proxy, dialler) if endpoint.proxy else dialler
        self._scale = timeouts.extended(1.0)
        self._connect_timeout = (connect_timeout or CONNECT) * self._scale
        self._has_responded = False
        self._timeouts = 0
        self._lock = threading.Lock()
        self._pools: dict[tuple[int | None, bytes, str], httpcore2.ConnectionPool] = {}

    @property
    def identity(self) -> Hashable:
        """Equal for sessions that reach the same server by the same route, with the same credentials."""
        return self if self.endpoint.plugin else (self.endpoint, self._dialler)

    @property
    def route(self) -> outages.Route:
        """Equal for sessions that reach the same API server by the same route."""
        return outages.Route(outages.Service.API, (self.endpoint.server, self._dialler))

    def request(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        timeout: float = ANSWER,
        max_size: int = MAX_ANSWER,
    ) -> Response:
        """Send a request and read the whole response. Raise ApiUnavailable if it is missing or incomplete."""

        def send() -> Response:
            limits = AnswerLimits(timeout * self._scale, max_size)
            with self._open(method, path, body, headers or {}, limits, CONNECTIONS) as answer:
                self._has_responded = True
                return _response(answer)

        with self._named_errors():
            return _repeat_if_broken(method, send)

    def _headers(self, credentials: Credentials, headers: Mapping[str, str]) -> list[tuple[str, str]]:
        token = {"Authorization": f"Bearer {credentials.token}"} if credentials.token else {}
        defaults = {"Accept": "application/json", "User-Agent": "kubeboot", **token}
        return [*self.endpoint.headers, *{**defaults, **headers}.items()]

    def _seconds_to_connect(self, limits: AnswerLimits) -> float:
        doubled = self._connect_timeout * 2**self._timeouts
        return max(self._connect_timeout, min(math.inf if self._has_responded else doubled, limits.seconds))

    @contextlib.contextmanager
    def stream(
        self,
        method: str,
        path: str,
        body: bytes | None,
        headers: Mapping[str, str],
        timeout: float,
        reader: socket.socket | None = None,
        lane: str = "",
    ) -> Iterator[Stream]:
        """Send a request and stream a response of any length. Raise ApiUnavailable if there is none.

        `reader`: the final recipient. The server may pause for as long as the reader is connected.
        Consecutive requests in one `lane` share a connection, and thus the server behind a load balancer.
        """
        limits = AnswerLimits(timeout * self._scale, MAX_ANSWER)
        with contextlib.ExitStack() as stack:
            with self._named_errors():
                answer = _repeat_if_broken(
                    method,
                    lambda: stack.enter_context(self._open(method, path, body, headers, limits, None, lane)),
                )
            limits.lift(reader)
            yield Stream(answer.status, tuple(answer.headers), self._chunks(answer))

    def _chunks(self, answer: httpcore2.Response) -> Iterator[bytes]:
        with self._named_errors():
            yield from answer.iter_stream()

    @contextlib.contextmanager
    def upgrade(self, path: str, headers: Mapping[str, str]) -> Iterator[httpcore2.NetworkStream]:
        """Switch a connection to the protocol of these headers; ApiUnavailable when the server does not."""
        limits = AnswerLimits(ANSWER * self._scale, MAX_ANSWER)
        with self._named_errors(), self._open("GET", path, None, headers, limits, None) as answer:
            if answer.status != 101:
                raise UpgradeRefused(self.endpoint.server, _response(answer))
            yield answer.extensions["network_stream"]

    @contextlib.contextmanager
    def _named_errors(self) -> Iterator[None]:
        try:
            yield
        except errors.KubebootError:
            raise
        except Exception as error:
            named = request_error(self.endpoint.server, error)
            self._timeouts += isinstance(named, ApiTimeout) and self._timeouts < _MAX_DOUBLINGS
            raise named from error

    def close(self) -> None:
        """Drop every connection."""
        with self._lock:
            for pool in self._pools.values():
                pool.close()
            self._pools = {}

    @contextlib.contextmanager
    def _open(
        self,
        method: str,
        path: str,
        body: bytes | None,
        headers: Mapping[str, str],
        limits: AnswerLimits,
        connections: int | None,
        lane: str = "",
    ) -> Iterator[httpcore2.Response]:
        """Send a request through a pool of at most `connections` connections.

        There is no timeout for a free connection: that wait is caused by this session, not by the server.
        """
        server_name = {"sni_hostname": self.endpoint.tls_server_name} if self.endpoint.tls_server_name else {}
        credentials = self.endpoint.credentials()
        seconds = {"connect": self._seconds_to_connect(limits), "read": limits, "write": limits.seconds}
        with self._pool(connections, credentials, lane).stream(
            method,
            self.endpoint.server + path,
            headers=[*self._headers(credentials, headers)],
            content=body,
            extensions={"timeout": seconds, **server_name},
        ) as answer:
            if answer.status == 401 and self.endpoint.plugin:
                self.endpoint.plugin.discard(credentials)
            yield answer

    def _pool(self, connections: int | None, credentials: Credentials, lane: str) -> httpcore2.ConnectionPool:
        """A renewed client certificate needs new connections."""
        which = (connections, credentials.certificate, lane)
        with self._lock:
            if which not in self._pools:
                endpoint = dataclasses.replace(
                    self.endpoint, certificate=credentials.certificate, key=credentials.key
                )
                self._pools[which] = _new_pool(endpoint, self._dialler, connections)
            return self._pools[which]


def _new_pool(endpoint: Endpoint, dialler: Dialler, connections: int | None) -> httpcore2.ConnectionPool:
    from kubeboot.kube.clients import http_backend

    return http_backend.new_pool(tls_context(endpoint), dialler, connections, connections or _IDLE_STREAMS)


def _repeat_if_broken(method: str, send: Callable[[], T]) -> T:
    """A kept-alive connection may have broken unnoticed, so a GET is sent again at once."""
    try:
        return send()
    except Exception as error:
        if method != "GET" or not is_broken_connection(error):
            raise
    return send()


def _response(answer: httpcore2.Response) -> Response:
    body = answer.read()
    return Response(
        answer.status,
        body,
        _parse_retry_after(answer.headers),
        _parse_date(answer.headers),
    )


def json_object(body: bytes) -> dict[str, Any] | None:
    """Return the JSON object in a body, or None. An unverified server may send anything."""
    try:
        value = json.loads(body)
    except (ValueError, RecursionError):
        return None
    return value if isinstance(value, dict) else None


def _parse_date(headers: list[tuple[bytes, bytes]]) -> float | None:
    """Return the time in the Date header."""
    text = next((value for name, value in headers if name.lower() == b"date"), b"").decode(errors="replace")
    try:
        return email.utils.parsedate_to_datetime(text).timestamp()
    except ValueError:
        return None


def _parse_retry_after(headers: list[tuple[bytes, bytes]]) -> float | None:
    """Return the seconds in the Retry-After header."""
    text = next((value for name, value in headers if name.lower() == b"retry-after"), b"")
    return float(text) if text.isdigit() else None


# Endpoints and their TLS settings.


@dataclasses.dataclass(frozen=True)
class Credentials:
    """A token, a client certificate and its key in PEM, or both."""

    token: str = dataclasses.field(repr=False)
    certificate: bytes
    key: bytes = dataclasses.field(repr=False)


class CredentialPlugin(Protocol):
    """Provides credentials, and renews them when they expire or after the server has refused them."""

    def current(self) -> Credentials: ...
    def discard(self, refused: Credentials) -> None: ...


@dataclasses.dataclass(frozen=True)
class Endpoint:
    """A server, the CA that verifies it, and the client's credentials: certificate and key, or token.

    Without `authority` (PEM), the system's CA certificates are trusted.
    `insecure`: the server is not verified; only for the first request of a join. `proxy`: the URL of an HTTP
    proxy. `headers` are sent with each request.
    """

    server: str
    authority: bytes = b""
    certificate: bytes = b""
    key: bytes = dataclasses.field(default=b"", repr=False)
    token: str = dataclasses.field(default="", repr=False)
    tls_server_name: str = ""
    insecure: bool = False
    proxy: str = dataclasses.field(default="", repr=False)
    headers: tuple[tuple[str, str], ...] = ()
    plugin: CredentialPlugin | None = None

    def credentials(self) -> Credentials:
        """Return the credentials for the next request."""
        return self.plugin.current() if self.plugin else Credentials(self.token, self.certificate, self.key)


def tls_context(endpoint: Endpoint) -> ssl.SSLContext:
    """Return a context that trusts only the endpoint's CA. Raise ConfigInvalid for unreadable credentials."""
    context = tls.client_context()
    if endpoint.insecure:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    unreadable = "the CA certificate"
    try:
        if endpoint.authority:
            context.load_verify_locations(cadata=endpoint.authority.decode())
        elif not endpoint.insecure:
            context.load_default_certs()
        unreadable = "the client certificate, or its key,"
        if endpoint.certificate:
            with _memory_file(endpoint.certificate + b"\n" + endpoint.key) as path:
                context.load_cert_chain(path)
    except (ssl.SSLError, ValueError):
        raise errors.ConfigInvalid(
            f"{unreadable} for {endpoint.server} cannot be read",
            hint="run `sudo kubeboot init` or `join` on the machine that this kubeconfig came from to "
            "recreate the credentials",
            reason="KB_CREDENTIALS",
        ) from None
    return context


_MFD_CLOEXEC = 1


@contextlib.contextmanager
def _memory_file(data: bytes) -> Iterator[str]:
    """A path to these bytes, in memory if possible: OpenSSL reads keys from paths only."""
    # Portable builds of Python, such as conda's, lack os.memfd_create although the C library has it.
    create = getattr(ctypes.CDLL(None), "memfd_create", None) if system.PLATFORM == "linux" else None
    if create and (descriptor := create(b"kubeboot", _MFD_CLOEXEC)) >= 0:
        with open(descriptor, "wb") as file:  # noqa: PTH123 - a descriptor
            file.write(data)
            file.flush()
            yield f"/proc/self/fd/{file.fileno()}"
    else:
        with tempfile.NamedTemporaryFile() as named:
            named.write(data)
            named.flush()
            yield named.name


# Connection errors.

UNTRUSTED_CERTIFICATE = "KB_CERTIFICATE"
"""The reason id when the server's certificate is from another CA or for another name."""
CERTIFICATE_DATES = "KB_CERTIFICATE_DATES"
"""The reason id when the server's certificate is not valid now, by this machine's clock."""
TLS_FAILED = "KB_TLS"
"""The reason id when the TLS connection fails for another reason."""

_CHECK_ADDRESS = (
    "check that this address is the cluster's API server or load balancer, and that the CA is the cluster's"
)
_CHECK_CLOCK = (
    "compare `date -u` on both machines; if a clock is wrong, run `timedatectl set-ntp true` there; if both "
    "are right, run `sudo kubeboot certs renew` on the server"
)
_DATE_ERRORS = frozenset({9, 10})
"""OpenSSL's codes for a certificate that is not valid yet, and for an expired one."""
_CHECK_ROUTE = (
    "check that this machine can reach that address and port; `sudo kubeboot doctor` on a control plane "
    "shows whether the endpoint or a server behind it has failed"
)
_CHECK_ROUTE_OR_LOAD = f"{_CHECK_ROUTE}; if it was only overloaded, run the same command again"
_CHECK_NAME = "check the name with `getent hosts {}`; if it is correct, add it to DNS or /etc/hosts"
_CHECK_NETWORK = "check the network between this machine and that address, and which server listens there"


def request_error(server: str, error: Exception) -> Exception:
    """Return the error to raise for a failed request; `error` itself when it is a bug."""
    import httpcore2

    causes = list(errors.causes(error))
    for cause in causes:
        if isinstance(cause, ssl.SSLCertVerificationError):
            return _certificate_error(server, cause)
        if isinstance(cause, TooLarge):
            return AnswerTooLarge(f"{server} sent {cause} in one response", hint=_CHECK_ADDRESS)
        if isinstance(cause, TooSlow):
            return _no_answer(ApiTimeout, server, f"it is too slow, {cause}", hint=_CHECK_NETWORK)
        if isinstance(cause, ssl.SSLError) and not isinstance(cause, TLS_CLOSED):
            if "ALERT" in (cause.reason or "") and "CERTIFICATE" in cause.reason:
                why = "it requires a client certificate, as etcd does"
                return _no_answer(CertificateRequired, server, why, hint=_CHECK_ADDRESS, reason=TLS_FAILED)
            why = f"the TLS connection failed: {cause.reason or cause}"
            return _no_answer(ApiUnavailable, server, why, hint=_CHECK_ADDRESS, reason=TLS_FAILED)
    if any(isinstance(c, TimeoutError | httpcore2.TimeoutException) for c in causes):
        return _no_answer(ApiTimeout, server, "timed out", hint=_CHECK_ROUTE_OR_LOAD)
    if isinstance(error, OSError | httpcore2.NetworkError | httpcore2.ProtocolError):
        return _network_error(server, error, causes)
    return error


def is_broken_connection(error: BaseException) -> bool:
    """Return whether an established connection broke."""
    import httpcore2

    return isinstance(error, (ConnectionError, httpcore2.RemoteProtocolError, *TLS_CLOSED))


def _network_error(server: str, error: Exception, causes: list[BaseException]) -> ApiUnavailable:
    """All of these errors are temporary, except for an unknown host name and a forbidden connection.

    A load balancer accepts and then closes connections while no server is ready, which may last.
    """
    import httpcore2

    ended = any(isinstance(c, TLS_CLOSED) for c in causes)
    reasons = [c.strerror for c in causes if isinstance(c, OSError) and c.strerror]
    why = "connection closed" if ended else reasons[-1] if reasons else str(error) or "connection closed"
    if lookup := next((c for c in causes if isinstance(c, socket.gaierror)), None):
        kind = ApiConnectionError if lookup.errno == socket.EAI_AGAIN else ApiUnavailable
        return _no_answer(kind, server, why.lower(), hint=_CHECK_NAME.format(arg(urlsplit(server).hostname)))
    is_forbidden = any(isinstance(c, PermissionError) for c in causes)
    failure = _no_answer(
        ApiUnavailable if is_forbidden else ApiConnectionError, server, why.lower(), _CHECK_ROUTE
    )
    cut_off = (ConnectionResetError, BrokenPipeError, httpcore2.RemoteProtocolError)
    failure.may_last = ended or any(isinstance(c, cut_off) for c in causes)
    return failure


def _certificate_error(server: str, cause: ssl.SSLCertVerificationError) -> ApiUnavailable:
    """Distinguish invalid dates (or a wrong clock) from an untrusted CA or a wrong name."""
    if cause.verify_code in _DATE_ERRORS:
        now = f"{datetime.datetime.now(datetime.UTC):%Y-%m-%d %H:%M} UTC"
        why = f"{cause.verify_message} according to this machine's clock, which shows {now}"
        return _no_answer(ApiUnavailable, server, why, hint=_CHECK_CLOCK, reason=CERTIFICATE_DATES)
    why = f"its certificate is not trusted: {cause.verify_message}"
    return _no_answer(ApiUnavailable, server, why, hint=_CHECK_ADDRESS, reason=UNTRUSTED_CERTIFICATE)


def _no_answer(
    kind: type[ApiUnavailable], server: str, why: str, hint: str, reason: str | None = None
) -> ApiUnavailable:
    error = kind(f"{server} does not answer: {why}", hint=hint, reason=reason)
    error.detail = why
    return error
