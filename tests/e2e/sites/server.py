"""The web servers among the stand-ins. It runs on a machine of the lab, with Python's standard library alone.

    python3 server.py DIRECTORY

DIRECTORY has settings.json and server.pem, and gets requests.jsonl. By the Host header this one process is
the release sites, their content delivery networks, registry.k8s.io's redirector and the token server. It is
also an HTTP proxy, by which a workstation outside of the lab reaches the stand-ins and nothing else.
"""

from __future__ import annotations

import contextlib
import http.server
import json
import re
import shutil
import socket
import ssl
import sys
import threading
from pathlib import Path
from typing import Any, ClassVar
from urllib.parse import parse_qs, urlsplit

REDIRECTS = {
    "dl.k8s.io": "https://cdn.dl.k8s.io{path}",
    "github.com": "https://release-assets.githubusercontent.com{path}?sp=r&sig=a%2Bb%3D&jwt=x.y.z",
    "registry.k8s.io": "https://us-west2-docker.pkg.dev/v2/k8s-artifacts-prod/images/{image}",
}
DIRECTORIES = {
    "cdn.dl.k8s.io": "files/dl.k8s.io",
    "release-assets.githubusercontent.com": "files/github.com",
    "helm.cilium.io": "files/helm.cilium.io",
    "get.helm.sh": "files/get.helm.sh",
    "production.cloudflare.docker.com": "registry",
}
TOKEN_SERVER = "auth.docker.io"
HOSTS = (*REDIRECTS, *DIRECTORIES, TOKEN_SERVER)
"""Any other host that a machine resolves to this server is a registry whose pull limit is reached."""
PROXY_PORT = 3128
_LIMIT = {"code": "TOOMANYREQUESTS", "message": "You have reached your unauthenticated pull rate limit."}


class Site(http.server.BaseHTTPRequestHandler):
    """Answers for the host that the request names."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    settings: ClassVar[dict[str, Any]]
    log: ClassVar[Path]

    def do_GET(self) -> None:
        host, url = self.headers["Host"].removesuffix(":443"), urlsplit(self.path)
        if host in REDIRECTS and url.path != "/v2/":
            target = REDIRECTS[host].format(path=url.path, image=url.path.removeprefix("/v2/"))
            self._answer(307 if host == "registry.k8s.io" else 302, b"", Location=target)
        elif host in REDIRECTS:
            self._answer(200, b"")
        elif host in DIRECTORIES:
            self._file(Path(self.settings["content"], DIRECTORIES[host]), url.path)
        elif host == TOKEN_SERVER:
            token = self.settings["tokens"].get(parse_qs(url.query).get("scope", [""])[0], "none")
            self._answer(200, json.dumps({"token": token, "expires_in": 300}).encode())
        else:
            self._answer(429, json.dumps({"errors": [_LIMIT]}).encode())

    do_HEAD = do_GET

    def _file(self, root: Path, name: str) -> None:
        """A storage service refuses the registry's token beside its own signature."""
        path = (root / name.lstrip("/")).resolve()
        if "Authorization" in self.headers:
            self._answer(400, b"Only one authentication mechanism is allowed")
        elif not (path.is_relative_to(root) and path.is_file()):
            self._answer(404, b"Not Found")
        else:
            size, wanted = path.stat().st_size, re.fullmatch(r"bytes=(\d+)-", self.headers.get("Range", ""))
            start = int(wanted[1]) if wanted else 0
            part = {"Content-Range": f"bytes {start}-{size - 1}/{size}"} if wanted else {}
            self._head(206 if wanted else 200, size - start, **part)
            with path.open("rb") as file:
                file.seek(start)
                if self.command == "GET":
                    shutil.copyfileobj(file, self.wfile, 1 << 20)
                    self._note(size - start)

    def _answer(self, status: int, body: bytes, **headers: str) -> None:
        self._note(0)
        self._head(status, len(body), **headers)
        if self.command == "GET":
            self.wfile.write(body)

    def _head(self, status: int, size: int, **headers: str) -> None:
        self.send_response(status)
        for name, value in {"Content-Length": str(size), **headers}.items():
            self.send_header(name, value)
        self.end_headers()

    def _note(self, size: int) -> None:
        request = {"client": self.client_address[0], "url": self.headers["Host"] + self.path, "size": size}
        with self.log.open("a") as log:
            log.write(json.dumps(request) + "\n")

    def handle(self) -> None:
        with contextlib.suppress(OSError):  # a client that only wanted the final URL hangs up
            super().handle()


class Proxy(http.server.BaseHTTPRequestHandler):
    """Tunnels to the stand-ins."""

    def do_CONNECT(self) -> None:
        address = Site.settings["addresses"].get(self.path.removesuffix(":443"))
        if address is None:
            self.send_error(502, "this host has no stand-in")
            return
        with socket.create_connection((address, 443), source_address=(Site.settings["own"], 0)) as server:
            self.send_response(200)
            self.end_headers()
            answers = threading.Thread(target=_pipe, args=(server, self.connection))
            answers.start()
            _pipe(self.connection, server)
            answers.join()


def _pipe(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 20):
            target.sendall(data)
    for end in (source, target):
        with contextlib.suppress(OSError):
            end.shutdown(socket.SHUT_RDWR)


class Server(http.server.ThreadingHTTPServer):
    """Several machines connect at once."""

    request_queue_size = 128


def main(directory: Path) -> None:
    """Serve until killed."""
    Site.settings = json.loads((directory / "settings.json").read_text())
    Site.log = directory / "requests.jsonl"
    Site.log.touch()
    sites, proxy = (
        Server((Site.settings["own"], 443), Site),
        Server((Site.settings["own"], PROXY_PORT), Proxy),
    )
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(directory / "server.pem")
    sites.socket = tls.wrap_socket(sites.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=proxy.serve_forever, daemon=True).start()
    sites.serve_forever()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
