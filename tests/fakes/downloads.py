"""An HTTPS file server on loopback with injectable network and HTTP faults."""

from __future__ import annotations

import contextlib
import dataclasses
import http.server
import re
import ssl
import threading
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from kubeboot.pki import build
from tests.fakes import tls

AUTHORITY = "downloads"


@dataclasses.dataclass(frozen=True)
class Asked:
    """A recorded request."""

    method: str
    path: str
    headers: Mapping[str, str]


Fault = Callable[["Handler", bytes], None]
"""A function that responds in place of the normal handler. The bytes are the file's content."""


class Site:
    """Files by path, and the faults to inject into the next requests for each path."""

    def __init__(self) -> None:
        self.files: dict[str, bytes] = {}
        self.faults: dict[str, deque[Fault]] = {}
        self.asked: list[Asked] = []
        self.etag: str | None = '"v1"'
        self.over = threading.Event()

    def put(self, path: str, data: bytes, *faults: Fault) -> None:
        self.files[path] = data
        self.faults[path] = deque(faults)

    def of(self, path: str) -> list[Asked]:
        """Return the requests for one path."""
        return [each for each in self.asked if each.path == path]


class Handler(http.server.BaseHTTPRequestHandler):
    """Handles one connection."""

    site: Site
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    timeout = 5

    def do_GET(self) -> None:
        self.site.asked.append(
            Asked(self.command, self.path, {k.lower(): v for k, v in self.headers.items()})
        )
        path = self.path.split("?")[0]
        data = self.site.files.get(path)
        faults = self.site.faults.get(path)
        if data is None:
            self.reply(404, b"no such file")
        elif faults:
            faults.popleft()(self, data)
        else:
            self.serve(data)

    do_HEAD = do_GET

    def serve(self, data: bytes) -> None:
        """Serve the file correctly, with support for Range and If-Range."""
        begin = self.begin(data)
        if begin is None:
            self.reply(200, data, self.validators())
        elif begin >= len(data):
            self.reply(416, b"", {"Content-Range": f"bytes */{len(data)}"})
        else:
            where = f"bytes {begin}-{len(data) - 1}/{len(data)}"
            self.reply(206, data[begin:], {"Content-Range": where, **self.validators()})

    def begin(self, data: bytes) -> int | None:
        found = re.match(r"bytes=(\d+)-", self.headers.get("Range", ""))
        condition = self.headers.get("If-Range")
        return int(found[1]) if found and condition in (None, self.site.etag) else None

    def validators(self) -> dict[str, str]:
        return {"ETag": self.site.etag} if self.site.etag else {}

    def reply(
        self, status: int, body: bytes, headers: Mapping[str, str] = {}, length: int | None = None
    ) -> None:
        self.send_response(status)
        for name, value in {"Content-Type": "application/octet-stream", **headers}.items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(body) if length is None else length))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def handle(self) -> None:
        with contextlib.suppress(OSError):
            super().handle()

    def finish(self) -> None:
        with contextlib.suppress(OSError):
            super().finish()

    def log_message(self, *args: Any) -> None:
        """Suppress the request log."""


def cut(count: int) -> Fault:
    """Return a fault that closes the connection after `count` bytes of the body."""

    def fault(handler: Handler, data: bytes) -> None:
        begin = handler.begin(data)
        rest = data[begin or 0 :]
        where = {"Content-Range": f"bytes {begin}-{len(data) - 1}/{len(data)}"} if begin is not None else {}
        status = 200 if begin is None else 206
        handler.reply(status, rest[:count], {**handler.validators(), **where}, length=len(rest))
        handler.close_connection = True

    return fault


def stall(count: int) -> Fault:
    """Return a fault that stops sending after `count` bytes and keeps the connection open."""

    def fault(handler: Handler, data: bytes) -> None:
        handler.reply(200, data[:count], handler.validators(), length=len(data))
        handler.site.over.wait(5)
        handler.close_connection = True

    return fault


def trickle(handler: Handler, data: bytes) -> None:
    """Send the response one byte at a time, and never finish the headers."""
    handler.close_connection = True
    for byte in b"HTTP/1.1 200 OK\r\nX-Long: " + data:
        handler.wfile.write(bytes([byte]))
        if handler.site.over.wait(0.01):
            return


def trickling_body(handler: Handler, data: bytes) -> None:
    """Send the headers at once, and then the body one byte at a time."""
    handler.reply(200, b"", handler.validators(), length=len(data))
    handler.close_connection = True
    for byte in data:
        handler.wfile.write(bytes([byte]))
        if handler.site.over.wait(0.01):
            return


def length(count: int) -> Fault:
    """Return a fault that sends a wrong Content-Length and closes the connection after the body."""

    def fault(handler: Handler, data: bytes) -> None:
        handler.reply(200, data, handler.validators(), length=count)
        handler.close_connection = True

    return fault


def endless(count: int) -> Fault:
    """Return a fault that sends `count` bytes in chunks, without a Content-Length."""

    def fault(handler: Handler, data: bytes) -> None:
        handler.send_response(200)
        handler.send_header("Transfer-Encoding", "chunked")
        handler.end_headers()
        for _ in range(count // 1000):
            handler.wfile.write(b"3e8\r\n" + b"x" * 1000 + b"\r\n")
        handler.wfile.write(b"0\r\n\r\n")

    return fault


def until_closed(count: int | None = None) -> Fault:
    """Return a fault that sends no Content-Length and closes after the whole file or `count` bytes."""

    def fault(handler: Handler, data: bytes) -> None:
        handler.send_response(200)
        handler.send_header("Connection", "close")
        handler.end_headers()
        handler.wfile.write(data[:count])
        handler.close_connection = True

    return fault


def answer(status: int, body: bytes = b"", **headers: str) -> Fault:
    """Return a fault that sends this response instead of the file."""
    shown = {name.replace("_", "-"): value for name, value in headers.items()}
    return lambda handler, data: handler.reply(status, body, shown)


def other_bytes(handler: Handler, data: bytes) -> None:
    """Send different content of the same length."""
    handler.reply(200, bytes(reversed(data)), handler.validators())


def whole(handler: Handler, data: bytes) -> None:
    """Send the whole file, whichever range was requested."""
    handler.reply(200, data)


def elsewhere(handler: Handler, data: bytes) -> None:
    """Send a range other than the requested one."""
    handler.reply(206, data[1:], {"Content-Range": f"bytes 1-{len(data) - 1}/{len(data)}"})


def beyond(handler: Handler, data: bytes) -> None:
    """Respond with 416 (Range Not Satisfiable), whichever range was requested."""
    handler.reply(416, b"<p>range</p>", {"Content-Range": "bytes */7"})


def hang_up(handler: Handler, data: bytes) -> None:
    """Close the connection without a response."""
    handler.close_connection = True


@contextlib.contextmanager
def serving(site: Site, *, secure: bool = True) -> Iterator[str]:
    """Serve the site and yield its URL. With `secure`, the CA `downloads` signs its certificate."""
    handler = type("SiteHandler", (Handler,), {"site": site})
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler)
    server.daemon_threads = True
    if secure:
        certificate = tls.issued(tls.authority(AUTHORITY), "site", "127.0.0.1", "localhost")
        context: ssl.SSLContext = tls.context(certificate)
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    try:
        yield f"{'https' if secure else 'http'}://127.0.0.1:{server.server_address[1]}"
    finally:
        site.over.set()
        server.shutdown()
        thread.join()
        server.server_close()


def authority() -> build.KeyPair:
    """Return the CA that signs the certificates of the sites."""
    return tls.authority(AUTHORITY)
