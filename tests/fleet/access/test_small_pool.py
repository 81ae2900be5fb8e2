"""Real SSH with more machines than connections: tunnels and locks give their slots back."""

from __future__ import annotations

import contextlib
import dataclasses
import socket
import socketserver
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.base import errors
from kubeboot.engine import journal
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.access.locks import Locks
from kubeboot.host.ssh import sessions, tunnels
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.login import Login
from kubeboot.host.ssh.sessions import Pool
from kubeboot.inventory.model import Machine
from tests.fakes import ports, ssh_machine, sshd
from tests.fakes.fleet import role_of

pytestmark = [pytest.mark.ssh, pytest.mark.slow]

SERVERS, WORKERS = ("cp-1", "cp-2"), tuple(f"w-{number}" for number in range(1, 7))
MACHINES = tuple(Machine(name, frozenset({role_of(name)})) for name in (*SERVERS, *WORKERS))
ROOM = 4


class Echo(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        with contextlib.suppress(OSError):
            while data := self.request.recv(100):
                self.request.sendall(data)


class Host(SshHost):
    """All machines are this computer, so each has its lock in a directory of the test."""

    folder: Path

    def lock(self, path: str, holder: str) -> contextlib.AbstractContextManager[None]:
        return super().lock(str(self.folder / f"{self.name}.lock"), holder)


@dataclasses.dataclass
class Site:
    server: sshd.Sshd
    port: int
    hosts: list[Host] = dataclasses.field(default_factory=list)

    def open(self, machine: Machine) -> Host:
        config = self.server.ssh_config.replace(f"Host {self.server.name}", "Host *")
        self.hosts.append(host := Host(Connection(Login(machine.name, config))))
        host.folder = self.server.folder
        return host

    def connector(self) -> connect.Connector:
        return connect.Connector(lambda event: None, self.open)

    def count_connections(self) -> int:
        return sum(host.connection._transport._hop.is_connected for host in self.hosts)

    def is_free(self, name: str) -> bool:
        return ssh_machine.free(str(self.server.folder / f"{name}.lock"))

    def talk(self, host: SshHost) -> socket.socket:
        """Return a tunnel that has carried a request and its response."""
        tunnel = host.dial("127.0.0.1", self.port, 30.0)
        tunnel.sendall(b"?")
        assert tunnel.recv(1) == b"?"
        return tunnel


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setattr(connect, "Pool", lambda: Pool(ROOM))
    monkeypatch.setattr(tunnels, "MAX_DIALLING", 1)
    monkeypatch.setattr(sessions, "ROOM_TIMEOUT", 60.0)
    with sshd.running(tmp_path) as server, socketserver.ThreadingTCPServer(("127.0.0.1", 0), Echo) as echo:
        threading.Thread(target=echo.serve_forever, args=(0.01,)).start()
        made = Site(server, echo.server_address[1])
        yield made
        for host in made.hosts:
            host.close()
        echo.shutdown()


def test_doctor_reads_all_machines_although_its_clients_keep_their_tunnels(site: Site) -> None:
    with site.connector() as connector, contextlib.ExitStack() as clients:
        lead, _ = connector.connect_all(MACHINES[:2]).machines

        def read(machine: ConnectedMachine) -> int:
            for host in (machine.host, lead.host, machine.host):
                clients.enter_context(site.talk(host))
            return site.count_connections()

        done, failed = connect.read_all(connector, MACHINES, read)
    assert not failed and len(done) == len(MACHINES) and max(done.values()) <= ROOM


def test_a_batch_larger_than_the_pool_is_locked_in_turns_and_excludes_other_runs(site: Site) -> None:
    with site.connector() as connector, contextlib.ExitStack() as stack:
        connector.connect_all(MACHINES[:2])
        machines = {each.name: each for each in connector.connect_all(MACHINES).machines}
        locks = stack.enter_context(Locks(machines["cp-1"], "os reboot"))
        assert not locks.lock_all(machines.values())
        watches = [stack.enter_context(site.talk(machines["cp-1"].host)) for _ in range(10)]

        def change(machine: ConnectedMachine) -> bool:
            with locks.turn(machine):
                site.talk(machines["cp-2"].host).close()
                connect.disconnect(machine.host)  # as for a reboot
                machine.host.write(str(site.server.folder / machine.name), b"", owner="")
                return site.is_free(machine.name)

        assert connect.map_all({name: machines[name] for name in WORKERS}, change) == dict.fromkeys(
            WORKERS, False
        )
        assert [each.name for each in MACHINES if not site.is_free(each.name)] == [*SERVERS]
        assert all(watch.send(b"!") and watch.recv(1) == b"!" for watch in watches)

        connect.disconnect(machines["cp-1"].host)
        with site.connector() as other, pytest.raises(errors.Occupied, match="os reboot"):
            stack.enter_context(Locks(other.connect(MACHINES[1]), "up")).lock_fleet()
    assert site.is_free("cp-2")


@pytest.mark.parametrize("ending", ["closed", "closed with unread data", "refused", "forgotten"])
def test_a_tunnel_frees_its_slot(site: Site, monkeypatch: pytest.MonkeyPatch, ending: str) -> None:
    monkeypatch.setattr(tunnels, "SILENCE", 0.5 if ending == "forgotten" else 600.0)
    pool, (first, second) = Pool(1), map(site.open, MACHINES[2:4])
    for host in (first, second):
        host.connection.use_pool(pool)
    with contextlib.ExitStack() as stack:
        if ending == "refused":
            with ports.kept() as nobody, pytest.raises(ConnectionRefusedError):
                first.dial("127.0.0.1", nobody)
        else:
            tunnel = stack.enter_context(first.dial("127.0.0.1", site.port))
        if ending == "closed with unread data":
            tunnel.sendall(b"?")
            tunnel.recv(1, socket.MSG_PEEK)
        if ending.startswith("closed"):
            tunnel.close()
        assert second.connection.run(("true",), (), 60.0).status == 0


def test_a_later_turn_takes_over_the_lock_of_a_connection_that_was_lost(site: Site) -> None:
    host, lock = site.open(MACHINES[2]), journal.LOCK
    with host.lock(lock, "first turn"):
        channel = next(iter(host._locks.values()))._channel
        assert channel is not None
        # The machine never hears that this side has given the session up.
        channel.close = channel.shutdown_write = channel.status_event.set  # type: ignore[method-assign]
    assert not site.is_free("w-1")
    with (
        host.lock(lock, "second turn"),
        pytest.raises(errors.Occupied, match="second turn"),
        site.open(MACHINES[2]).lock(lock, "another run"),
    ):
        pytest.fail("two runs hold the lock")
