"""An image registry on the loopback address, from which containerd pulls images that are on this machine.

`ctr images import` sends every byte to containerd in gRPC messages, which takes three times as much CPU
time.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import socketserver
import tempfile
import threading
from collections.abc import Iterator, Mapping
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any, cast

from kubeboot.host.transfer import FileSlice, Part

_HEADER_SIZE = 512
_HOSTS = """\
server = "{url}"
[host."{url}"]
capabilities = ["pull", "resolve"]
"""


@contextlib.contextmanager
def serve(parts: tuple[Part, ...]) -> Iterator[str]:
    """Serve the image of an OCI layout in a tar; yields a directory for `ctr images pull --hosts-dir`."""
    with _Registry(parts) as registry, tempfile.TemporaryDirectory(prefix="kubeboot-images-") as directory:
        hosts = Path(directory, "_default", "hosts.toml")
        hosts.parent.mkdir()
        hosts.write_text(
            _HOSTS.format(url=f"http://127.0.0.1:{registry.server_address[1]}"), encoding="utf-8"
        )
        threading.Thread(target=registry.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield directory
        finally:
            registry.shutdown()


class _Registry(socketserver.ThreadingTCPServer):
    """A server for one image."""

    daemon_threads = True

    def __init__(self, parts: tuple[Part, ...]) -> None:
        self.manifest, self.blobs = _read_index(parts), _find_blobs(parts)
        super().__init__(("127.0.0.1", 0), _Handler)


def _read_index(parts: tuple[Part, ...]) -> Mapping[str, Any]:
    """Return the descriptor of the image's manifest, from index.json: the second member."""
    index = cast(bytes, parts[1])[_HEADER_SIZE:].decode()
    return cast(Mapping[str, Any], json.JSONDecoder().raw_decode(index)[0]["manifests"][0])


def _find_blobs(parts: tuple[Part, ...]) -> Mapping[str, FileSlice]:
    """Return the blobs by digest. Each follows its tar header, which begins with the name: blobs/sha256/…"""
    return {
        "sha256:" + header.partition(b"\0")[0].decode().rpartition("/")[2]: blob
        for header, blob in itertools.pairwise(parts)
        if isinstance(header, bytes) and isinstance(blob, FileSlice)
    }


class _Handler(BaseHTTPRequestHandler):
    """Answers /v2/NAME/manifests/REFERENCE and /v2/NAME/blobs/DIGEST."""

    protocol_version = "HTTP/1.1"

    def handle(self) -> None:
        """Handle a connection, which containerd closes early if it cannot store the image."""
        with contextlib.suppress(ConnectionError):
            super().handle()

    def do_HEAD(self) -> None:
        self._answer(with_content=False)

    def do_GET(self) -> None:
        self._answer(with_content=True)

    def _answer(self, *, with_content: bool) -> None:
        registry = cast(_Registry, self.server)
        _, kind, reference = self.path.partition("?")[0].rsplit("/", 2)
        digest = reference if reference.startswith("sha256:") else registry.manifest["digest"]
        blob = registry.blobs.get(digest)
        if blob is None:
            self.send_error(404)
            return
        media_type = registry.manifest["mediaType"] if kind == "manifests" else "application/octet-stream"
        self.send_response(200)
        self.send_header("Content-Type", media_type)
        self.send_header("Content-Length", str(blob.size))
        self.send_header("Docker-Content-Digest", digest)
        self.end_headers()
        if with_content:
            with Path(blob.path).open("rb") as file:
                self.connection.sendfile(file, blob.offset, blob.size)

    def log_message(self, format: str, *args: object) -> None:
        """Log nothing: containerd reports any failure."""
