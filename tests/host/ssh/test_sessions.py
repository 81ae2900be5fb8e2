"""The connection pool is bounded: idle connections are closed to free a slot, and busy ones stay open."""

from __future__ import annotations

import dataclasses
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import paramiko
import pytest

from kubeboot.base import errors
from kubeboot.host.ssh import sessions
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.login import Login
from kubeboot.host.ssh.sessions import Pool
from tests.fakes import sshd as servers

pytestmark = pytest.mark.ssh


@dataclasses.dataclass(eq=False)
class Door:
    """A fake connection that records how many connections are open at once."""

    open: set[Door]
    most: list[int]

    def use(self) -> None:
        self.open.add(self)
        self.most.append(len(self.open))

    def close(self) -> None:
        self.open.discard(self)


def test_open_connections_never_exceed_the_pool_size_and_every_caller_is_served() -> None:
    pool, most, there = Pool(4), list[int](), set[Door]()
    doors = [Door(there, most) for _ in range(20)]

    def visit(door: Door) -> None:
        with pool.using(door):
            door.use()

    with ThreadPoolExecutor(10) as people:
        list(people.map(visit, doors * 10))
    assert len(most) == 200 and max(most) <= 4


def test_the_most_recently_idle_connection_is_closed_but_not_busy_or_kept_ones() -> None:
    pool, there = Pool(4), set[Door]()
    kept, busy, oldest, old, new = (Door(there, []) for _ in range(5))
    pool.keep(kept)
    kept.use()
    with pool.using(busy):
        busy.use()
        for door in (oldest, old, new):
            with pool.using(door):
                door.use()
        assert there == {kept, busy, oldest, new}


def test_a_caller_waits_for_a_free_slot_when_the_pool_is_full() -> None:
    pool, there = Pool(1), set[Door]()
    first, second = Door(there, []), Door(there, [])
    inside = threading.Event()

    def wait() -> None:
        with pool.using(second):
            inside.set()

    with ThreadPoolExecutor(1) as person:
        with pool.using(first):
            waiting = person.submit(wait)
            assert not inside.wait(0.05)
        waiting.result(60.0)


@dataclasses.dataclass(eq=False)
class Slow(Door):
    """A fake connection that is slow to close."""

    closing: threading.Event = dataclasses.field(default_factory=threading.Event)
    may: threading.Event = dataclasses.field(default_factory=threading.Event)

    def close(self) -> None:
        self.closing.set()
        assert self.may.wait(60.0)
        super().close()


def test_a_connection_is_not_reused_until_it_has_finished_closing() -> None:
    """Such a connection would be closed during its first command."""
    pool, there, inside = Pool(2), set[Door](), threading.Event()
    slow, busy, third = Slow(there, []), Door(there, []), Door(there, [])

    def visit(door: Door) -> None:
        with pool.using(door):
            door.use()
            if door is slow:
                inside.set()

    visit(slow)
    inside.clear()
    with ThreadPoolExecutor(2) as people:
        with pool.using(busy):
            first = people.submit(visit, third)
            assert slow.closing.wait(60.0)
        again = people.submit(visit, slow)
        early = inside.wait(0.1)
        slow.may.set()
        first.result(60.0)
        again.result(60.0)
    assert not early and slow in there


def test_waiting_for_a_free_slot_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions, "ROOM_TIMEOUT", 0.01)
    pool, there = Pool(1), set[Door]()
    with (
        pool.using(Door(there, [])),
        pytest.raises(errors.TimedOut, match="all 1 SSH connections"),
        pool.using(Door(there, [])),
    ):
        pytest.fail("there was no room")


@pytest.fixture
def server(tmp_path: Path) -> Iterator[servers.Sshd]:
    with servers.running(tmp_path / "sshd") as made:
        yield made


def test_an_evicted_connection_reconnects(server: servers.Sshd) -> None:
    pool = Pool(1)
    first, second = (Connection(Login(server.name, server.ssh_config)) for _ in range(2))
    for connection in (first, second):
        connection.use_pool(pool)
    for connection in (first, second, first):
        assert connection.run(("echo", "here"), (), 60.0).out == b"here\n"
    assert first._transport.open().is_active() and not second._transport._hop.is_connected
    first.close()


def test_a_key_file_is_read_once_for_all_machines_and_again_when_it_changes(
    server: servers.Sshd, monkeypatch: pytest.MonkeyPatch
) -> None:
    read: list[str] = []
    whole = paramiko.PKey.from_path

    def counting(path: Path, password: bytes | None = None) -> paramiko.PKey:
        read.append(str(path))
        return whole(path, password)

    monkeypatch.setattr(paramiko.PKey, "from_path", staticmethod(counting))

    def login() -> None:
        with Connection(Login(server.name, server.ssh_config)):
            pass

    login()
    login()
    assert len(read) == 1
    server.make_key("client_key")
    (server.folder / "authorized_keys").write_bytes((server.folder / "client_key.pub").read_bytes())
    login()
    assert len(read) == 2
