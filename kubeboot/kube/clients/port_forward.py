"""TCP connections to a Service's pod through the API server, as `kubectl port-forward` makes them.

Each is a WebSocket, in which the first message of each channel has the port.
"""

from __future__ import annotations

import contextlib
import dataclasses
import select
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.kube.clients.answers import response_error
from kubeboot.kube.clients.api import ApiUnavailable, ApiView
from kubeboot.kube.clients.http import Endpoint, Session, UpgradeRefused
from kubeboot.kube.clients.kinds import PODS
from kubeboot.kube.clients.websocket import CHUNK, Connection, headers
from kubeboot.kube.objects.endpoint_slices import ready_endpoints

if TYPE_CHECKING:
    import httpcore2

_DATA, _ERROR = 0, 1


@dataclasses.dataclass(frozen=True)
class PodPort:
    """A port of a pod."""

    namespace: str
    pod: str
    port: int

    @property
    def path(self) -> str:
        """Where the API server connects to it."""
        return PODS.path(self.namespace, self.pod, "portforward") + f"?ports={self.port:d}"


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
        f"no pod of the Service {namespace}/{service} is ready",
        hint=f"see `kubectl -n {arg(namespace)} get pods`",
    )


def service_of(path: str) -> tuple[str, str, str]:
    """Return the namespace, name and port of the Service to which an API server path proxies."""
    parts = path.split("/")
    name, _, port = parts[parts.index("services") + 1].partition(":")
    return parts[parts.index("namespaces") + 1], name, port


def resolve(api: ApiView, path: str) -> tuple[PodPort, str]:
    """Return a pod that serves a Service's proxy path, and the path to request from it."""
    return find_pod(api, *service_of(path)), f"/{path.partition('/proxy/')[2]}"


@contextlib.contextmanager
def pod_session(session: Session, place: PodPort) -> Iterator[Session]:
    """Yield a session with a pod's HTTP server. Unlike the API server's proxy, it keeps all headers."""
    failures: list[errors.KubebootError] = []

    def relay(client: socket.socket) -> None:
        with client, contextlib.suppress(OSError):
            try:
                forward(session, place, client)
            except UpgradeRefused as refusal:
                failures.append(response_error(session.endpoint.server, refusal.response))
            except errors.KubebootError as error:
                failures.append(error)

    def dial(address: str, port: int, timeout: float) -> socket.socket:
        ours, theirs = socket.socketpair()
        threading.Thread(target=relay, args=(theirs,), daemon=True).start()
        return ours

    with contextlib.closing(Session(Endpoint(f"http://{place.pod}:{place.port}"), dial)) as pod:
        try:
            yield pod
        except ApiUnavailable:
            if failures:
                raise failures[-1] from None
            raise


def forward(session: Session, place: PodPort, client: socket.socket) -> None:
    """Relay data between a client and the pod until either side closes the connection.

    Raise Unreachable for a failure before the pod has sent anything. A later failure only closes the
    connection, because the client would mistake an error message for data from the pod.
    """
    received = False

    def send_to_client(data: bytes) -> None:
        nonlocal received
        received = True
        client.sendall(data)

    try:
        with session.upgrade(place.path, headers()) as stream:
            _relay(client, stream, send_to_client)
    except errors.KubebootError:
        if not received:
            raise


def _relay(
    client: socket.socket, stream: httpcore2.NetworkStream, send_to_client: Callable[[bytes], None]
) -> None:
    server, connection, begun = stream.get_extra_info("socket"), Connection(stream.write), set[int]()
    while not connection.is_closed:
        has_more = isinstance(server, ssl.SSLSocket) and server.pending()
        ready = [server] if has_more else select.select([client, server], [], [])[0]
        if client in ready:
            data = client.recv(CHUNK)
            if not data:
                connection.close()
                return
            connection.send(bytes([_DATA]) + data)
        if server in ready:
            for content in connection.receive(stream.read(CHUNK)):
                if content[0] not in begun:
                    begun.add(content[0])
                elif content[0] == _ERROR:
                    raise errors.Unreachable(content[1:].decode(errors="replace").strip())
                else:
                    send_to_client(content[1:])
