"""HTTP for downloads: client, proxies, and errors for status codes."""

from __future__ import annotations

import base64
import collections
import contextlib
import dataclasses
import datetime
import os
import re
import ssl
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import TYPE_CHECKING
from urllib.parse import SplitResult, quote, unquote, urljoin, urlsplit

from kubeboot.artifacts.proxy_variables import is_exempt, proxy_variable
from kubeboot.base import (
    answer_limits,
    connections,
    errors,
    retries,
    system,
    timeouts,
    tls,
    user_files,
    waiting,
)
from kubeboot.base.answer_limits import AnswerLimits

if TYPE_CHECKING:
    import httpcore2


# HTTP requests: TLS is verified, https never redirects to http, and no other server gets the credentials.
#
# They use httpcore2, which is imported with the first request, because that is slow.

MAX_REDIRECTS = 6
CONNECTIONS = 16
MIN_RATE = 1000
"""Bytes a second."""
_MAX_HEAD = 1 << 20
_REDIRECTED_METHODS = ("GET", "HEAD")
_REDIRECT_STATUSES = frozenset({301, 302, 303, 307, 308})
_MAX_DRAINED = 1 << 16
_KEEP_ALIVE_SECONDS = 5.0
_UNESCAPED = "!$%&'()*+,/:;=?@[\\]^`{|}"
"""Characters that stay as they are in a path or query: a signed URL must not change."""


Body = bytes | Callable[[], Iterator[bytes]] | None
"""A request's body. A function is called again for each attempt, and returns a new stream."""


@dataclasses.dataclass(frozen=True)
class Timeouts:
    """Timeouts in seconds: for connecting, and between two reads of a response.

    `slow`: how long a file may arrive at less than 1 kB per second, and the limit for a whole document.
    """

    connect: float = 10.0
    read: float = 30.0
    slow: float = 60.0


class HttpClient:
    """A thread-safe HTTP client. `authority`: a PEM file with additional CA certificates to trust."""

    def __init__(
        self,
        authority: str | None = None,
        limits: Timeouts | None = None,
        environ: Mapping[str, str] = os.environ,
    ) -> None:
        self._authority = authority
        self._limits = limits or Timeouts()
        self._environ = environ
        self._lock = threading.Lock()
        self._pools: dict[str | None, httpcore2.ConnectionPool] = {}
        self._outages: dict[str, waiting.Deadline] = {}
        self._unreachable: dict[str, str] = {}

    @contextlib.contextmanager
    def open(
        self, url: str, headers: Mapping[str, str] | None = None, method: str = "GET", body: Body = None
    ) -> Iterator[Response]:
        """Send a request and follow redirects. Raise DownloadError if there is no response at all."""
        headers, current_url = headers or {}, url
        with contextlib.ExitStack() as stack:
            for _ in range(MAX_REDIRECTS):
                reply = stack.enter_context(self._request(current_url, headers, method, body))
                location = reply.headers.get("location")
                if (
                    reply.status not in _REDIRECT_STATUSES
                    or not location
                    or method not in _REDIRECTED_METHODS
                ):
                    yield reply
                    return
                previous_url, current_url = current_url, urljoin(current_url, location)
                headers = _redirected_headers(headers, previous_url, current_url)
                stack.close()
        raise DownloadError("redirects too often")

    @contextlib.contextmanager
    def _request(self, url: str, headers: Mapping[str, str], method: str, body: Body) -> Iterator[Response]:
        target, url_headers = _parse_url(url)
        pool = self._pool(url)
        defaults = {"User-Agent": "kubeboot", "Accept": "*/*", "Accept-Encoding": "identity"}
        sent_headers = _encode_headers({**defaults, **headers, **url_headers})
        content = body() if callable(body) else body
        until_body = AnswerLimits(self._limits.read, _MAX_HEAD)
        limits = {"connect": self._limits.connect, "read": until_body, "write": self._limits.read}
        with contextlib.ExitStack() as stack:
            with _translate_errors(), self._skip_unreachable(url):
                answer = stack.enter_context(
                    pool.stream(
                        method,
                        target,
                        headers=sent_headers,
                        content=content,
                        extensions={"timeout": limits},
                    )
                )
            until_body.lift()
            chunks = _require_rate(_chunks(answer), self._limits.slow)
            reply = Response(answer.status, _decode_headers(answer.headers), url, chunks, self._limits.slow)
            yield reply
            _drain(reply, method)

    @contextlib.contextmanager
    def _skip_unreachable(self, url: str) -> Iterator[None]:
        """Fail at once if a server has accepted no connection for a whole period of retries.

        Otherwise, each file would wait for a dead mirror before it comes from the next one.
        """
        import httpcore2

        server = origin(url)
        if why := self._unreachable.get(server):
            raise DownloadError(f"{why} (it was unreachable on earlier attempts)")
        period = waiting.Deadline(timeouts.extended(retries.SHORT), is_exact=True, clock=retries.CLOCK)
        try:
            yield
        except (httpcore2.ConnectError, httpcore2.ConnectTimeout, httpcore2.ProxyError) as error:
            # The period of the retries has begun a moment earlier.
            if self._outages.setdefault(server, period).remaining < 1.0:
                self._unreachable[server] = _failure(error).message
            raise
        self._outages.pop(server, None)

    def _pool(self, url: str) -> httpcore2.ConnectionPool:
        import httpcore2

        from kubeboot.base import http_backend

        proxy_url = proxy_for(url, self._environ)
        with self._lock:
            if proxy_url not in self._pools:
                self._pools[proxy_url] = httpcore2.ConnectionPool(
                    ssl_context=_tls_context(self._authority),
                    proxy=_proxy(proxy_url, self._authority) if proxy_url else None,
                    max_connections=CONNECTIONS,
                    keepalive_expiry=_KEEP_ALIVE_SECONDS,
                    network_backend=http_backend.Backend(),
                )
            return self._pools[proxy_url]

    def close(self) -> None:
        """Drop every connection."""
        with self._lock:
            for pool in self._pools.values():
                pool.close()
            self._pools.clear()


def _parse_url(url: str) -> tuple[httpcore2.URL, dict[str, str]]:
    """Return the URL for httpcore2, and the header for its login if it has one."""
    import httpcore2

    try:
        parts = urlsplit(url)
        host = (parts.hostname or "").encode("idna").decode()
        port = None if parts.port == _PORTS.get(parts.scheme) else parts.port
        target = quote((parts.path or "/") + (f"?{parts.query}" if parts.query else ""), safe=_UNESCAPED)
    except ValueError:
        raise DownloadError("is not a valid URL") from None
    if parts.scheme not in SCHEMES:
        raise DownloadError(f"has the unsupported scheme `{parts.scheme}`")
    if not host:
        raise DownloadError("is not a valid URL")
    login = _basic_login(parts)
    headers = {"Authorization": login} if login else {}
    return httpcore2.URL(scheme=parts.scheme, host=host, port=port, target=target), headers


def _basic_login(parts: SplitResult) -> str:
    """Return the header value for the user and password in a URL; empty if it has neither."""
    if not (parts.username or parts.password):
        return ""
    login = f"{unquote(parts.username or '')}:{unquote(parts.password or '')}"
    return f"Basic {base64.b64encode(login.encode()).decode()}"


def _proxy(url: str, authority: str | None) -> httpcore2.Proxy:
    """Return a proxy that is sent the whole URL of an http request, and tunnels https with CONNECT."""
    import httpcore2

    address, headers = _parse_url(url)
    login = headers.get("Authorization")
    return httpcore2.Proxy(
        address,
        headers={"Proxy-Authorization": login} if login else None,
        ssl_context=_tls_context(authority) if address.scheme == b"https" else None,
    )


def _encode_headers(headers: Mapping[str, str]) -> list[tuple[bytes, bytes]]:
    """Encode request headers as UTF-8, because httpcore2 accepts only ASCII in text."""
    return [(name.encode(), value.encode()) for name, value in headers.items()]


def _decode_headers(raw: list[tuple[bytes, bytes]]) -> dict[str, str]:
    """Return response headers by their lower-case names. Repeated headers are joined with commas."""
    values: dict[str, list[str]] = {}
    for name, value in raw:
        values.setdefault(name.decode().lower(), []).append(value.decode(errors="replace"))
    return {name: ", ".join(each) for name, each in values.items()}


def _redirected_headers(headers: Mapping[str, str], old_url: str, new_url: str) -> Mapping[str, str]:
    """Return the headers for a redirect's target. Raise DownloadError if it must not be followed."""
    old_and_new_scheme = urlsplit(old_url).scheme, urlsplit(new_url).scheme
    if old_and_new_scheme[1] not in ("http", "https") or old_and_new_scheme == ("https", "http"):
        raise DownloadError(f"{origin(old_url)} redirects to {new_url.split('?')[0]}, which is not https")
    if origin(old_url) == origin(new_url):
        return headers
    return {name: value for name, value in headers.items() if name.lower() != "authorization"}


MACOS_CA_FILE = "/etc/ssl/cert.pem"
"""The public CAs that macOS ships. The Python of python.org has none of its own."""
_MAX_CA_FILE = 16 << 20
_KEYCHAIN_HINT = (
    "kubeboot does not read the keychain; if the server or a proxy uses your organization's CA, export that"
    " CA to a PEM file and set artifacts.caFile"
)


def _tls_context(authority: str | None) -> ssl.SSLContext:
    context = tls.client_context()
    context.load_default_certs()
    if system.PLATFORM == "darwin" and not os.environ.keys() & {"SSL_CERT_FILE", "SSL_CERT_DIR"}:
        with contextlib.suppress(OSError):
            context.load_verify_locations(cafile=MACOS_CA_FILE)
    try:
        if authority is not None:
            # OpenSSL reads only UTF-8, and accepts its own TRUSTED CERTIFICATE blocks only from a file.
            with tempfile.NamedTemporaryFile(buffering=0) as file:
                file.write(user_files.read_text(authority, _MAX_CA_FILE).encode())
                context.load_verify_locations(cafile=file.name)
    except (OSError, ssl.SSLError) as error:
        why = error.strerror if isinstance(error, OSError) and error.strerror else "contains no certificate"
        raise invalid_artifact(f"artifacts.caFile {authority}: {why}") from None
    return context


def _drain(reply: Response, method: str) -> None:
    """Read the rest of a small answer, so that its connection can be used again."""
    if method == "HEAD" or (reply.length is not None and reply.length <= _MAX_DRAINED):
        with contextlib.suppress(DownloadError):  # the caller has the answer already
            collections.deque(reply.chunks, maxlen=0)


def _chunks(answer: httpcore2.Response) -> Iterator[bytes]:
    with _translate_errors():
        try:
            yield from answer.iter_stream()
        except TimeoutError:  # a pause in the body, not a slow start
            raise DownloadError("stopped responding", retryable=True, may_last=True) from None


def _require_rate(chunks: Iterator[bytes], seconds: float) -> Iterator[bytes]:
    """Fail when the rate stays below MIN_RATE for `seconds`. Time spent by the consumer does not count."""
    waited, received = 0.0, 0
    while True:
        if waited >= seconds:
            if received < MIN_RATE * waited:
                raise TooSlow(f"sent {received} bytes in {waited:.0f} s", retryable=True)
            waited, received = 0.0, 0
        began = time.monotonic()
        chunk = next(chunks, None)
        if chunk is None:
            return
        waited, received = waited + time.monotonic() - began, received + len(chunk)
        yield chunk


@contextlib.contextmanager
def _translate_errors() -> Iterator[None]:
    """Turn the errors of httpcore2 and of sockets into DownloadErrors."""
    import httpcore2

    try:
        yield
    except answer_limits.TooSlow:
        raise TooSlow("took too long to start its response", retryable=True, may_last=True) from None
    except answer_limits.TooLarge as error:
        raise DownloadError(f"sent {error} of headers") from None
    except (
        OSError,
        httpcore2.NetworkError,
        httpcore2.ProtocolError,
        httpcore2.ProxyError,
        httpcore2.TimeoutException,
    ) as error:
        raise _failure(error) from None


def _failure(error: Exception) -> DownloadError:
    import httpcore2

    causes = list(errors.causes(error))
    for cause in causes:
        if isinstance(cause, ssl.SSLCertVerificationError):
            hint = _KEYCHAIN_HINT if system.PLATFORM == "darwin" else None
            return DownloadError(f"has a certificate that is not trusted: {cause.verify_message}", hint=hint)
        if isinstance(cause, connections.TLS_CLOSED):
            return DownloadError("closed the connection", retryable=True)
        if isinstance(cause, ssl.SSLError):
            return DownloadError(f"caused a TLS error: {cause.reason or cause}")
    if isinstance(error, httpcore2.ConnectTimeout):
        return DownloadError("does not respond", retryable=True)
    if isinstance(error, TimeoutError):
        return DownloadError("stopped responding", retryable=True, may_last=True)
    reasons = [cause.strerror for cause in causes if isinstance(cause, OSError) and cause.strerror]
    return DownloadError(
        (reasons[-1] if reasons else str(error) or "closed the connection").lower(), retryable=True
    )


# Responses and status codes.

_RETRYABLE_STATUSES = frozenset({408, 425, 429, 500, 502, 503, 504})
LONGEST_WAIT = 120.0
"""The longest Retry-After, in seconds, that is followed."""
_RATE_LIMIT_HINT = (
    "log in for a higher limit (artifacts.credentialsFile), or use a mirror (artifacts.mirrors)"
)


@dataclasses.dataclass(frozen=True)
class Response:
    """A response with its body as a stream, which raises DownloadError when the connection breaks.

    `headers` have lower-case names. `seconds`: the time limit for reading the whole body as a document.
    """

    status: int
    headers: Mapping[str, str]
    url: str
    chunks: Iterator[bytes] = dataclasses.field(repr=False)
    seconds: float = Timeouts.slow

    @property
    def length(self) -> int | None:
        """The Content-Length."""
        text = self.headers.get("content-length", "")
        return int(text) if re.fullmatch(r"[0-9]{1,18}", text) else None

    def read(self, most: int) -> bytes:
        """Return the whole body. Raise DownloadError if it exceeds `most` bytes or takes too long."""
        body, deadline = b"", time.monotonic() + self.seconds
        for chunk in self.chunks:
            body += chunk
            if len(body) > most:
                raise DownloadError(f"sent a response that is larger than {most} bytes")
            if time.monotonic() > deadline:
                raise TooSlow(f"sent only {len(body)} bytes in {self.seconds:.0f} s", retryable=True)
        return body


OpenUrl = Callable[[str, Mapping[str, str]], AbstractContextManager[Response]]
"""A GET request with these headers."""


def origin(url: str) -> str:
    """Scheme, host and port, without path, user and password."""
    parts = urlsplit(url)
    host = f"[{parts.hostname}]" if ":" in (parts.hostname or "") else parts.hostname
    return f"{parts.scheme}://{host}{f':{parts.port}' if parts.port else ''}"


def status_failure(reply: Response) -> DownloadError | None:
    """Return the DownloadError for an unsuccessful status, or None."""
    if reply.status < 300:
        return None
    failure = _failure_for(reply)
    failure.status = reply.status
    return failure


def _failure_for(reply: Response) -> DownloadError:
    if reply.status < 400:
        return DownloadError(f"returned {_status(reply.status)} without a redirect target")
    why, after = f"returned {_status(reply.status)}", _parse_retry_after(reply.headers.get("retry-after", ""))
    hint = _RATE_LIMIT_HINT if reply.status == HTTPStatus.TOO_MANY_REQUESTS else None
    if after is not None and after > LONGEST_WAIT:
        return DownloadError(f"{why}, and accepts no request before {_format_time(after)}", hint=hint)
    if reply.status == HTTPStatus.NOT_FOUND:
        return NotPublished(why)
    is_temporary, is_fault = reply.status in _RETRYABLE_STATUSES, reply.status >= 500
    return DownloadError(why, retryable=is_temporary, may_last=is_fault, retry_after=after or 0.0, hint=hint)


def _status(number: int) -> str:
    try:
        return f"{number} {HTTPStatus(number).phrase}"
    except ValueError:
        return str(number)


def _parse_retry_after(text: str) -> float | None:
    """Return the seconds of a Retry-After header, which is a number or a date."""
    if re.fullmatch(r"[0-9]+", text.strip()):
        return float(text)
    try:
        seconds = (parsedate_to_datetime(text) - datetime.datetime.now(datetime.UTC)).total_seconds()
    except (TypeError, ValueError, OverflowError):
        return None
    return max(seconds, 0.0)


def _format_time(after: float) -> str:
    """Format the time that is `after` seconds from now."""
    try:
        moment = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=after)
    except OverflowError:
        return "a date too far in the future to show"
    return f"{moment:%Y-%m-%d %H:%M} UTC"


# Errors.

REASON = "KB_ARTIFACT"


def invalid_artifact(message: str, hint: str | None = None) -> errors.ConfigInvalid:
    """Return the error for an invalid artifact or file."""
    return errors.ConfigInvalid(message, hint=hint, reason=REASON)


class Unavailable(errors.Unreachable):
    """No server has delivered an artifact."""

    reason = "KB_DOWNLOAD"
    artifact = ""
    """Its URL or name."""
    is_missing = False
    """Every server has answered that it does not have it."""


class DownloadError(errors.Unreachable):
    """One failed request, whose message completes a sentence about its URL.

    `retryable`: the same request may succeed later. `may_last`: that can take minutes.
    """

    reason = Unavailable.reason
    status = 0
    """The HTTP status, if the server has answered with an unsuccessful one."""

    def __init__(
        self,
        why: str,
        *,
        retryable: bool = False,
        may_last: bool = False,
        retry_after: float = 0.0,
        hint: str | None = None,
    ) -> None:
        super().__init__(why, hint=hint)
        self.is_temporary, self.may_last, self.retry_after = retryable, may_last, retry_after

    def reworded(self, why: str) -> DownloadError:
        """Return the same failure with another message."""
        failure = DownloadError(
            why,
            retryable=self.is_temporary,
            may_last=self.may_last,
            retry_after=self.retry_after,
            hint=self.hint,
        )
        failure.status = self.status
        return failure


class NotPublished(DownloadError):
    """The server has answered that it does not have the file."""

    status = HTTPStatus.NOT_FOUND


class TooSlow(DownloadError):
    """The server sends data too slowly."""


class ChecksumMismatch(DownloadError):
    """The content that the server sent does not have the expected checksum."""


# The choice of a proxy. ALL_PROXY is curl's, often for a SOCKS proxy, and unknown to Go.

SCHEMES = ("http", "https")
_PORTS = {"http": 80, "https": 443}


def proxy_for(url: str, environ: Mapping[str, str]) -> str | None:
    """Return the URL of the proxy for a request; None when it goes directly."""
    parts = urlsplit(url)
    value = proxy_variable(environ, f"{parts.scheme}_proxy") or _proxy_for_all(environ)
    port = str(parts.port or _PORTS.get(parts.scheme, 0))
    if not value or is_exempt(proxy_variable(environ, "no_proxy"), parts.hostname or "", port):
        return None
    address = value if "://" in value else f"http://{value}"
    if urlsplit(address).scheme not in SCHEMES or not urlsplit(address).hostname:
        raise invalid_artifact(
            f"the proxy for {parts.scheme} has the unsupported scheme `{address.split(':')[0]}`",
            "set the proxy variable in the environment to a URL like http://proxy.example:3128",
        )
    return address


def _proxy_for_all(environ: Mapping[str, str]) -> str:
    value = proxy_variable(environ, "all_proxy")
    return "" if value.lower().startswith("socks") else value
