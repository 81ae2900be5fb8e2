"""Runs a command in a container through the API server, as `kubectl exec` does."""

from __future__ import annotations

import collections
import dataclasses
import functools
from collections.abc import Sequence
from urllib.parse import urlencode

from kubeboot.base import errors
from kubeboot.base.answer_limits import AnswerLimits
from kubeboot.kube.clients import http, kinds, websocket

_STDOUT, _STDERR, _STATUS = 1, 2, 3


@dataclasses.dataclass(frozen=True)
class Container:
    """A container of a pod."""

    namespace: str
    pod: str
    name: str

    def path(self, subresource: str, **parameters: str | Sequence[str]) -> str:
        query = urlencode({"container": self.name, **parameters}, doseq=True)
        return f"{kinds.PODS.path(self.namespace, self.pod, subresource)}?{query}"


def execute(session: http.Session, container: Container, command: Sequence[str], timeout: float) -> str:
    """Return the standard output of a command that succeeds within `timeout` seconds."""
    channels: dict[int, bytearray] = collections.defaultdict(bytearray)
    limits = AnswerLimits(timeout, http.MAX_ANSWER)
    path = container.path("exec", command=command, stdout="true", stderr="true")
    with session.upgrade(path, websocket.headers()) as stream:
        connection = websocket.Connection(lambda frame: stream.write(frame, timeout))
        while not channels[_STATUS] and not connection.is_closed:
            for content in connection.receive(
                limits.receive(functools.partial(stream.read, websocket.CHUNK))
            ):
                channels[content[0]] += content[1:]
    status = http.json_object(bytes(channels[_STATUS])) or {"message": "the connection was closed"}
    if status.get("status") != "Success":
        why = " ".join(channels[_STDERR].decode(errors="replace").split()) or status.get("message")
        raise errors.KubebootError(f"a command in the pod {container.pod} failed: {why}")
    return channels[_STDOUT].decode(errors="replace")
