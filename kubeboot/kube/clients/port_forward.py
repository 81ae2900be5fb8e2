"""TCP connections to a Service's pod through the API server, as `kubectl port-forward` makes them.

Each is a WebSocket (RFC 6455) with the protocol v4.channel.k8s.io: a message begins with the number of its
channel, and the first one of each channel has the port.
"""

from __future__ import annotations

import base64
import dataclasses
import os
import select
import socket
import ssl
import struct
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from kubeboot import errors
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.clients.http import Session
from kubeboot.kube.objects.endpoint_slices import ready_endpoints

if TYPE_CHECKING:
    import httpcore2

_DATA, _ERROR = 0, 1
_BINARY, _CLOSE, _PING, _PONG = 2, 8, 9, 10
_CHUNK = 1 << 16
_MAX_MESSAGE = 16 << 20
"""Bytes. Kubelets send 32 KiB at a time."""


@dataclasses.dataclass(frozen=True)
class PodPort:
    """A port of a pod."""

    namespace: str
    pod: str
    port: int

    @property
    def path(self) -> str:
        """Where the API server connects to it."""
        return f"/api/v1/namespaces/{self.namespace}/pods/{self.pod}/portforward?ports={self.port}"


def find_pod(api: ApiView, namespace: str, service: str, port: str) -> PodPort:
    """A ready pod behind a Service's port, which is a number or a name; Unreachable if there is none."""
    found = api.get("v1", "Service", service, namespace) or {}
    ports = found.get("spec", {}).get("ports", ())
    name = next(
        (each.get("name", "") for each in ports if port in (str(each["port"]), each.get("name"))), None
    )
    labels = f"kubernetes.io/service-name={service}"
    for part in api.list("discovery.k8s.io/v1", "EndpointSlice", namespace, labels):
        numbers = [each["port"] for each in part.get("ports") or () if each.get("name", "") == name]
        for endpoint in ready_endpoints(part):
            if numbers and endpoint.get("targetRef"):
                return PodPort(namespace, endpoint["targetRef"]["name"], numbers[0])
    raise errors.Unreachable(
        f"no pod of the Service {namespace}/{service} is ready", hint=f"see `kubectl -n {namespace} get pods`"
    )


def forward(session: Session, place: PodPort, client: socket.socket) -> None:
    """Relay data between a client and the pod until either side closes the connection.

    Raise Unreachable for a failure before the pod has sent anything. A later failure only closes the
    connection, because the client would mistake an error message for data from the pod.
    """
    headers = {
        "Accept": "*/*",
        "Connection": "Upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Key": base64.b64encode(os.urandom(16)).decode(),
        "Sec-WebSocket-Protocol": "v4.channel.k8s.io",
        "Sec-WebSocket-Version": "13",
    }
    received = False

    def send_to_client(data: bytes) -> None:
        nonlocal received
        received = True
        client.sendall(data)

    try:
        with session.upgrade(place.path, headers) as stream:
            _relay(client, stream, send_to_client)
    except errors.KubebootError:
        if not received:
            raise


def _relay(
    client: socket.socket, stream: httpcore2.NetworkStream, send_to_client: Callable[[bytes], None]
) -> None:
    server, messages, begun = stream.get_extra_info("socket"), Messages(), set[int]()
    while True:
        has_more = isinstance(server, ssl.SSLSocket) and server.pending()
        ready = [server] if has_more else select.select([client, server], [], [])[0]
        if client in ready:
            data = client.recv(_CHUNK)
            if not data:
                stream.write(message(_CLOSE, b""))
                return
            stream.write(message(_BINARY, bytes([_DATA]) + data))
        if server in ready:
            data = stream.read(_CHUNK)
            if not data:
                return
            for kind, content in messages.feed(data):
                if kind == _CLOSE:
                    return
                if kind == _PING:
                    stream.write(message(_PONG, content))
                elif content and content[0] in begun:
                    if content[0] == _ERROR:
                        raise errors.Unreachable(content[1:].decode(errors="replace").strip())
                    send_to_client(content[1:])
                else:
                    begun.update(content[:1])


def message(kind: int, content: bytes) -> bytes:
    """Return a client's message in one frame. Clients mask theirs, so that no proxy takes them for HTTP."""
    size = len(content)
    if size < 126:
        head = struct.pack("!BB", 0x80 | kind, 0x80 | size)
    elif size < 1 << 16:
        head = struct.pack("!BBH", 0x80 | kind, 0x80 | 126, size)
    else:
        head = struct.pack("!BBQ", 0x80 | kind, 0x80 | 127, size)
    mask = os.urandom(4)
    whole = int.from_bytes(mask * (size // 4 + 1), "big") >> 8 * (4 - size % 4)
    return head + mask + (int.from_bytes(content, "big") ^ whole).to_bytes(size, "big")


class Messages:
    """The messages in a server's bytes, which come in pieces. A message can have several frames."""

    def __init__(self) -> None:
        self._received = b""
        self._begun: tuple[int, bytes] = (0, b"")

    def feed(self, data: bytes) -> Iterator[tuple[int, bytes]]:
        """Return each message that is complete now: its kind, and its content."""
        self._received += data
        while len(self._received) >= 2:
            first, size = self._received[0], self._received[1] & 0x7F
            start = {126: 4, 127: 10}.get(size, 2)
            if start > 2 and len(self._received) >= start:
                size = int.from_bytes(self._received[2:start], "big")
            if size > _MAX_MESSAGE:
                raise errors.Unreachable("the API server sent a message that is too large")
            if len(self._received) < start + size:
                return
            content, self._received = self._received[start : start + size], self._received[start + size :]
            kind = first & 0x0F
            if kind >= _CLOSE:
                yield kind, content
                continue
            self._begun = (kind or self._begun[0], self._begun[1] + content)
            if first & 0x80:
                whole, self._begun = self._begun, (0, b"")
                yield whole
