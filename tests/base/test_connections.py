"""The rules for connections that the HTTP clients share."""

from __future__ import annotations

import socket
import time

import pytest

from kubeboot.artifacts.http import DownloadError, HttpClient
from kubeboot.base import connections
from tests.kube.clients.test_client_retry import away, closed


def test_a_download_whose_handshake_is_closed_may_be_repeated() -> None:
    with away(closed) as url, pytest.raises(DownloadError) as caught, HttpClient(environ={}).open(url):
        pass
    assert caught.value.is_temporary and not caught.value.may_last


def test_a_silent_address_is_skipped_while_another_works(monkeypatch: pytest.MonkeyPatch) -> None:
    connect, waits = socket.create_connection, []

    def past_a_silent_address(server: tuple[str, int], timeout: float) -> socket.socket:
        if server[0] != "dual.test":
            return connect(server, 5)
        waits.append(timeout)
        time.sleep(timeout)
        return connect(listener.getsockname(), 5)

    monkeypatch.setattr(socket, "create_connection", past_a_silent_address)
    monkeypatch.setattr(connections, "_working", {})
    for moves in range(2):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            for _ in range(3):
                with connections.dial("dual.test", 443, 0.01) as sock:
                    assert sock.getpeername() == listener.getsockname()
        assert len(waits) == moves + 1
