"""Running programs, and connections to them. A program keeps the configuration that it read at its start."""

from __future__ import annotations

import dataclasses
import errno
import functools
import json
import re
import ssl
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import yaml

from kubeboot.base import errors, yaml_text
from kubeboot.components.load_balancer import haproxy, keepalived
from kubeboot.kube.clients import kubeconfig
from kubeboot.kube.clients.http import Endpoint, Response
from tests.fakes.datacentre import trust

if TYPE_CHECKING:
    from tests.fakes.datacentre.machine import Machine

parsed = functools.lru_cache(1024)(yaml_text.load)
"""Parse YAML. The result is shared, and must not be modified."""


@functools.lru_cache(1024)
def pod_name(manifest: bytes) -> str:
    """Return the name of a static pod, or "" if a kubelet would refuse the manifest."""
    try:
        pod = parsed(manifest)
        container, volumes = pod["spec"]["containers"][0], pod["spec"].get("volumes", ())
        mounted = {each["name"] for each in container.get("volumeMounts", ())}
        is_valid = container["image"] and mounted <= {each["name"] for each in volumes}
        return pod["metadata"]["name"] if is_valid else ""
    except (yaml.YAMLError, ValueError, LookupError, TypeError):
        return ""


class Crash(Exception):
    """The program exits at its start. The kubelet tries again later."""


@dataclasses.dataclass(frozen=True)
class Request:
    client: Endpoint
    method: str
    path: str
    body: bytes = b""
    content_type: str = ""


def answer(data: object, status: int = 200) -> Response:
    return Response(status, json.dumps(data).encode())


class Program:
    """A process in a static pod, in a standalone container, or in a unit."""

    def __init__(
        self,
        machine: Machine,
        command: tuple[str, ...],
        image: str,
        mounts: dict[str, str],
        manifest: bytes = b"",
    ) -> None:
        self.machine, self.command, self.image, self.manifest = machine, command, image, manifest
        self.mounts = sorted(
            ((inside, path) for inside, path in mounts.items() if inside != path), reverse=True
        )
        self.flags = dict(word[2:].partition("=")[::2] for word in command if word.startswith("--"))
        self.version = image.rpartition(":")[2].partition("-")[0]
        self.listens: set[tuple[str, int]] = set()
        self.pid = 0
        for flag in (flag for flag, value in self.flags.items() if value.endswith((".crt", ".key", ".pub"))):
            if (data := self.file(flag)) and b"-----END " not in data:
                raise Crash(f"{self.flags[flag]}: failed to find any PEM data")
        try:
            self.start()
        except (yaml.YAMLError, UnicodeDecodeError) as error:
            raise Crash(f"cannot parse the configuration: {error}") from None

    def start(self) -> None:
        """Read the configuration, or raise Crash."""

    def stop(self) -> None:
        """Leave on the disk what the program has in memory."""

    def is_ready(self) -> bool:
        return True

    def on_host(self, path: str) -> str:
        return next(
            (
                outside + path.removeprefix(inside)
                for inside, outside in self.mounts
                if path.startswith(inside)
            ),
            path,
        )

    def file(self, flag: str) -> bytes:
        return self.machine.content(self.on_host(self.flags[flag])) if flag in self.flags else b""

    def require_files(self, *flags: str) -> None:
        if missing := [flag for flag in flags if flag in self.flags and not self.file(flag)]:
            raise Crash(f"no such file: {self.flags[missing[0]]}")

    def backend(self) -> Program:
        """Return the program that serves a new connection."""
        return self

    def certificate(self, client: Endpoint) -> bytes:
        return b""

    def respond(self, request: Request) -> Response:
        return Response(200, b"ok")


@dataclasses.dataclass(frozen=True)
class Connection:
    """Takes the place of a socket."""

    program: Program

    def close(self) -> None:
        pass

    def settimeout(self, seconds: float) -> None:
        pass

    def __enter__(self) -> Connection:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def handshake(self, client: Endpoint) -> Any:
        """Return the server, if the client trusts its certificate."""
        server = self.program.backend()
        if client.server.startswith("http:") or client.insecure:
            return server
        chain, name = server.certificate(client), client.tls_server_name or split(client.server)[0]
        if not trust.is_trusted(chain, client.authority):
            raise _untrusted(20, "unable to get local issuer certificate")
        if name not in trust.names(chain):
            raise _untrusted(62, f"Hostname mismatch, certificate is not valid for '{name}'.")
        return server


def _untrusted(code: int, message: str) -> OSError:
    error = ssl.SSLCertVerificationError(1, message)
    error.verify_code, error.verify_message = code, message
    return error


@functools.cache
def split(url: str) -> tuple[str, int]:
    parts = urlsplit(url)
    return parts.hostname or "", parts.port or 443


def read_kubeconfig(machine: Machine, path: str) -> Endpoint:
    try:
        return kubeconfig.to_endpoint(machine.content(path), machine.content)
    except errors.ConfigInvalid as error:
        raise Crash(f"{path}: {error.message}") from None


class Haproxy(Program):
    """Forwards to the first ready server of the list that it has loaded."""

    def start(self) -> None:
        config, authority = self.machine.content(haproxy.CONFIG), self.machine.content(haproxy.CA)
        if not (config and authority):
            raise Crash("cannot read the configuration")
        binds = re.findall(r"bind (\S*):(\d+)", config.decode())
        self.listens = {("" if address in ("*", "::") else address, int(port)) for address, port in binds}
        self.servers = [
            Endpoint(f"https://{each}", authority, tls_server_name="kubernetes")
            for each in haproxy.parse_servers(config)
        ]

    def ready_server(self) -> Any:
        return next(
            (each for each in map(self.machine.reach, self.servers) if each and each.is_ready()), None
        )

    def backend(self) -> Program:
        if server := self.ready_server():
            return server
        raise ConnectionResetError(errno.ECONNRESET, "Connection reset by peer")


class Balancer(Haproxy):
    """The owner's load balancer. Its command lists the servers, whose certificates it does not verify."""

    def start(self) -> None:
        self.listens = {("", 6443)}
        self.servers = [Endpoint(f"https://{address}:6443", insecure=True) for address in self.command]


class Keepalived(Program):
    def start(self) -> None:
        found = re.search(rb"virtual_ipaddress \{\s*([^\s/]+)", self.machine.content(keepalived.CONFIG))
        if not found:
            raise Crash("cannot read the configuration")
        self.address = found[1].decode()

    def is_serving(self) -> bool:
        return any(each.ready_server() for each in self.machine.running(Haproxy))
