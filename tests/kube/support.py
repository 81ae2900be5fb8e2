"""An API client and a TLS server whose responses each test defines."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from unittest import mock

from kubeboot.base import timeouts
from kubeboot.kube.clients import client, http
from kubeboot.kube.clients.http import Endpoint
from tests.fakes import tls
from tests.fakes.tls import Reply, Request, failure

MAP = {
    "apiVersion": "v1",
    "kind": "ConfigMap",
    "metadata": {"name": "x", "namespace": "here"},
    "data": {"a": "b"},
}
TOKEN = "abcdef.0123456789abcdef"


def endpoint(server: tls.Server, **more: object) -> Endpoint:
    return Endpoint(server.url, tls.authority().certificate, **more)  # type: ignore[arg-type]


def scaled_session(to: Endpoint, factor: float) -> http.Session:
    with mock.patch.object(timeouts, "extended", lambda seconds: seconds * factor):
        return http.Session(to)


@contextlib.contextmanager
def talking(answer: Callable[[Request], Reply], **more: object) -> Iterator[tuple[client.Client, tls.Server]]:
    """Yield a client and its server. The client does not pause between retries.

    The one-second handshake timeout is scaled up, because eight concurrent handshakes take longer on a busy
    machine.
    """
    with (
        tls.serving(answer) as server,
        contextlib.closing(client.Client(scaled_session(endpoint(server, **more), 30.0))) as api,
    ):
        yield api, server


def always(given: Reply) -> Callable[[Request], Reply]:
    return lambda _: given


def by_path(table: Mapping[str, Reply]) -> Callable[[Request], Reply]:
    return lambda request: table.get(request.path, failure(404, "not found"))


def in_turn(*replies: Reply) -> Callable[[Request], Reply]:
    left = list(replies)
    return lambda _: left.pop(0) if len(left) > 1 else left[0]
