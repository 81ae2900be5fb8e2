"""A host behind a real sshd, and helpers with which tests wait for it."""

from __future__ import annotations

import contextlib
import dataclasses
import threading
import time
from collections.abc import Callable, Iterator, Mapping

import pytest

from kubeboot.base import errors
from kubeboot.host.local import LocalHost
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.login import Deadlines, Login
from tests.fakes.sshd import Sshd

PATIENT = Deadlines(absence=30.0)
QUICK = dataclasses.replace(PATIENT, idle=0.4, answer=2.0, absence=5.0)
"""Deadlines that probe an idle machine early, but allow for a slow response when tests share a CPU."""


@contextlib.contextmanager
def reached(
    server: Sshd,
    deadlines: Deadlines = PATIENT,
    cluster_keys: Mapping[str, tuple[str, ...]] | None = None,
    **more: object,
) -> Iterator[SshHost]:
    """Yield a host that connects to this server, and close it afterwards."""
    login = Login(server.name, server.ssh_config, deadlines=deadlines, fallback_keys=cluster_keys or {})
    login = dataclasses.replace(login, **more)
    host = SshHost(Connection(login))
    try:
        yield host
    finally:
        host.close()


def failing(host: SshHost) -> errors.Unreachable:
    """Return the Unreachable error that the next read raises."""
    with pytest.raises(errors.Unreachable) as raised:
        host.read("/etc/hostname")
    assert raised.value.exit_code == 5
    assert raised.value.hint
    assert raised.value.host == host.name
    return raised.value


def host_key(sshd: Sshd) -> str:
    """Return the server's public host key."""
    return " ".join((sshd.folder / "host_key.pub").read_text().split()[:2])


def free(path: str) -> bool:
    """Return whether the lock is free."""
    with contextlib.suppress(errors.Occupied), LocalHost("machine").lock(path, "probe"):
        return True
    return False


def until(holds: Callable[[], bool]) -> None:
    """Poll for up to 60 seconds for a condition that is met quickly on an idle machine."""
    end = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < end, "it never came"
        time.sleep(0.002)


def in_thread(call: Callable[[], object]) -> Callable[[], object]:
    """Start `call` in a thread, and return a function that waits for its result."""
    got: list[object] = []
    raised: list[BaseException] = []

    def run() -> None:
        try:
            got.append(call())
        except BaseException as err:
            raised.append(err)

    thread = threading.Thread(target=run)
    thread.start()

    def end() -> object:
        thread.join(60)
        assert not thread.is_alive(), "it hangs"
        if raised:
            raise raised[0]
        return got[0]

    return end
