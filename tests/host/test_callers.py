"""Listening for the machines that connect to unused ports."""

from __future__ import annotations

import contextlib
import socket
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from kubeboot.host import callers

HERE = "127.0.0.1"


@pytest.mark.slow
def test_a_caller_is_reported_once_and_the_port_is_free_afterwards() -> None:
    with socket.create_server((HERE, 0)) as server:
        port = server.getsockname()[1]
    with ThreadPoolExecutor(1) as pool:
        found = pool.submit(callers.listen, HERE, (port,), 1.0)
        while wait([found], 0.05).not_done:
            with contextlib.suppress(OSError), socket.create_connection((HERE, port), 5) as connection:
                connection.recv(1)
    assert found.result() == (HERE,)
    with socket.socket() as successor:
        successor.bind((HERE, port))


def test_a_port_in_use_is_not_waited_for() -> None:
    with socket.create_server((HERE, 0)) as server:
        assert callers.listen(HERE, (server.getsockname()[1],), 3600.0) == ()
