"""Port forwarding to a pod: the WebSocket messages and both ends of a connection."""

from __future__ import annotations

import contextlib
import itertools
import socket
import threading
from collections.abc import Iterator, Mapping

import pytest

from kubeboot.base import errors, http_backend
from kubeboot.kube.clients import pod_exec, port_forward
from kubeboot.kube.clients.port_forward import PodPort
from kubeboot.kube.clients.websocket import Connection
from tests.fakes.api import FakeApi

PLACE = PodPort("web", "web-1", 8080)
SLICE = {
    "apiVersion": "discovery.k8s.io/v1",
    "kind": "EndpointSlice",
    "metadata": {"name": "web-x", "namespace": "web", "labels": {"kubernetes.io/service-name": "web"}},
    "ports": [{"name": "http", "port": 8080}, {"name": "metrics", "port": 9100}],
    "endpoints": [
        {"conditions": {"ready": False}, "targetRef": {"name": "web-0"}},
        {"conditions": {"ready": True}, "targetRef": {"name": "web-1"}},
    ],
}
SERVICE = {
    "apiVersion": "v1",
    "kind": "Service",
    "metadata": {"name": "web", "namespace": "web"},
    "spec": {"ports": [{"name": "http", "port": 80}, {"name": "metrics", "port": 81}]},
}


@pytest.mark.parametrize("port", ["80", "http"])
def test_a_service_port_resolves_to_a_ready_pod(port: str) -> None:
    assert port_forward.find_pod(FakeApi(SERVICE, SLICE), "web", "web", port) == PLACE


def test_a_service_without_a_ready_pod_is_reported() -> None:
    with pytest.raises(errors.Unreachable, match="no pod of the Service web/web is ready"):
        port_forward.find_pod(FakeApi(SERVICE), "web", "web", "80")


def unmasked(frame: bytes) -> bytes:
    """Return a client's frame without its mask, as a server would send it."""
    size = {126: 2, 127: 8}.get(frame[1] & 0x7F, 0)
    start = 2 + size
    mask, content = frame[start : start + 4], frame[start + 4 :]
    plain = bytes(a ^ b for a, b in zip(content, itertools.cycle(mask), strict=False))
    return frame[:1] + bytes([frame[1] & 0x7F]) + frame[2:start] + plain


@pytest.mark.parametrize("size", [1, 3, 125, 126, 65535, 65536, 70001])
def test_a_message_of_any_size_is_reassembled_from_fragments(size: int) -> None:
    content = bytes(n % 251 for n in range(size))
    sent: list[bytes] = []
    connection = Connection(sent.append)
    connection.send(content)
    data = unmasked(sent[0]) * 2
    pieces = (data[start : start + 1000] for start in range(0, len(data), 1000))
    assert [found for piece in pieces for found in connection.receive(piece)] == [content] * 2


def test_a_ping_between_the_frames_of_a_message_is_answered() -> None:
    sent: list[bytes] = []
    assert list(Connection(sent.append).receive(b"\x02\x01a\x89\x01p\x80\x01b")) == [b"ab"]
    assert list(map(unmasked, sent)) == [b"\x8a\x01p"]


@pytest.mark.parametrize("data", [b"", b"\x88\x00", b"\x88\x02\x03\xe8\x89\x00", b"\x83\x00"])
def test_the_end_a_close_frame_or_an_invalid_frame_closes_the_connection(data: bytes) -> None:
    connection = Connection(pytest.fail)
    assert not list(connection.receive(data)) and connection.is_closed


class Server:
    """A fake API server that echoes each forwarded message after `heard: `, or sends an error."""

    def __init__(self, problem: bytes = b"") -> None:
        self.problem, self.asked = problem, ""
        self.last_words = b""

    @contextlib.contextmanager
    def upgrade(self, path: str, headers: Mapping[str, str]) -> Iterator[http_backend.Stream]:
        self.asked = f"{headers['Accept']} {headers['Sec-WebSocket-Protocol']} {path}"
        ours, theirs = socket.socketpair()
        thread = threading.Thread(target=self._serve, args=(theirs,))
        thread.start()
        with ours, theirs:
            try:
                yield http_backend.Stream(ours)
            finally:
                ours.shutdown(socket.SHUT_WR)
                thread.join()

    def _serve(self, sock: socket.socket) -> None:
        sock.sendall(b"\x82\x03\x00\x90\x1f\x82\x03\x01\x90\x1f")
        if self.problem:
            sock.sendall(bytes([0x82, len(self.problem) + 1, 1]) + self.problem)
        while frame := sock.recv(100):
            if frame[0] == 0x82:
                answer = b"\x00heard: " + unmasked(frame)[3:]
                sock.sendall(bytes([0x82, len(answer)]) + answer)
                if self.last_words:
                    sock.sendall(bytes([0x82, len(self.last_words) + 1, 1]) + self.last_words)


def test_data_is_forwarded_in_both_directions() -> None:
    server, (client, ours) = Server(), socket.socketpair()
    thread = threading.Thread(target=port_forward.forward, args=(server, PLACE, ours))
    thread.start()
    with client, ours:
        for word in (b"one", b"two"):
            client.sendall(word)
            assert client.recv(100) == b"heard: " + word
        client.shutdown(socket.SHUT_WR)
        thread.join()
    assert server.asked == "*/* v4.channel.k8s.io /api/v1/namespaces/web/pods/web-1/portforward?ports=8080"


class WebServer(Server):
    """A pod that responds with the request that it has received."""

    def _serve(self, sock: socket.socket) -> None:
        sock.sendall(b"\x82\x03\x00\x90\x1f")
        request = unmasked(sock.recv(125))[3:]
        for part in (b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(request), request):
            sock.sendall(bytes([0x82, len(part) + 1, 0]) + part)
        sock.recv(100)


def test_a_request_reaches_the_pod_with_its_authorization() -> None:
    proxy = "/api/v1/namespaces/web/services/web:80/proxy"
    place, path = port_forward.resolve(FakeApi(SERVICE, SLICE), f"{proxy}/a?b=c")
    with port_forward.pod_session(WebServer(), place) as pod:  # type: ignore[arg-type]
        heard = pod.request("GET", path, headers={"Authorization": "Basic x"}).body
    assert heard.startswith(b"GET /a?b=c HTTP/1.1") and b"\r\nAuthorization: Basic x\r\n" in heard


def test_a_request_to_a_pod_fails_with_the_reason_of_the_kubelet() -> None:
    session = port_forward.pod_session(Server(b"nothing listens"), PLACE)  # type: ignore[arg-type]
    with pytest.raises(errors.Unreachable, match="nothing listens"), session as pod:
        pod.request("GET", "/")


def test_an_error_after_the_pods_first_data_only_closes_the_connection() -> None:
    """A browser would treat the error text as part of the page."""
    client, ours = socket.socketpair()
    server = Server()
    server.last_words = b"lost connection to pod"
    with client, ours:
        client.sendall(b"one")
        port_forward.forward(server, PLACE, ours)  # type: ignore[arg-type]
        ours.close()
        assert client.recv(100) + client.recv(100) == b"heard: one"


def test_an_oversized_message_is_rejected() -> None:
    with pytest.raises(errors.Unreachable, match="too large"):
        list(Connection(pytest.fail).receive(b"\x82\x7f" + (1 << 40).to_bytes(8, "big") + bytes(17 << 20)))


def test_the_kubelets_error_is_reported() -> None:
    client, ours = socket.socketpair()
    with client, ours, pytest.raises(errors.Unreachable, match="connection refused"):
        port_forward.forward(Server(b"connection refused\n"), PLACE, ours)  # type: ignore[arg-type]


class Kubelet:
    """A fake API server that answers a command with these frames, and then closes the connection."""

    def __init__(self, frames: bytes) -> None:
        self.frames = frames

    @contextlib.contextmanager
    def upgrade(self, path: str, headers: Mapping[str, str]) -> Iterator[http_backend.Stream]:
        ours, theirs = socket.socketpair()
        with ours, theirs:
            theirs.sendall(self.frames)
            theirs.shutdown(socket.SHUT_WR)
            yield http_backend.Stream(ours)


def test_a_command_returns_its_output_only_with_the_status_of_success() -> None:
    output, status = b"\x82\x01\x01\x82\x00\x89\x00\x82\x03\x01hi", b'\x82\x15\x03{"status":"Success"}'
    container = pod_exec.Container("web", "web-1", "web")
    assert pod_exec.execute(Kubelet(output + status), container, ["echo"], 5) == "hi"  # type: ignore[arg-type]
    with pytest.raises(errors.KubebootError, match="the connection was closed"):
        pod_exec.execute(Kubelet(output), container, ["echo"], 5)  # type: ignore[arg-type]
