"""SSH connections to many machines at once, and API requests through them."""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import socket
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TypeVar

from kubeboot.base import bugs, clocks, errors, read_only, retries
from kubeboot.config.node import Role
from kubeboot.engine.events import CONNECTING, Emit, HostStage
from kubeboot.fleet.access import discovered
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.access.login import MAX_PROMPTS, LoginPrompter, OpenHost, open_host
from kubeboot.host import batch_reads
from kubeboot.host.api import HostTarget, HostView
from kubeboot.host.ssh import tunnels
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.sessions import MAX_CONNECTIONS, Pool
from kubeboot.inventory.model import Machine

MAX_PARALLEL = 128
"""The number of machines changed at once. Reads are limited by the number of connections."""
MAX_EXAMINED = 16
"""The number of machines that `read_all` reads at once. An examination has about twenty threads."""
LOGINS_PER_JUMP_HOST = 4
"""Concurrent logins through one jump host, whose sshd refuses more than ten (MaxStartups)."""
EARLY_CONNECTIONS = 16
"""The number of machines to connect to early. The others wait until the cluster has been discovered."""
GRACE = 1.0
"""Seconds to wait for the other control planes after the first one, even if the cluster is known by then."""
DISCOVERY_ROLES: tuple[Role, ...] = ("control_plane", "etcd")
"""Roles of the machines from which the cluster is discovered."""

K = TypeVar("K")
T = TypeVar("T")


@dataclasses.dataclass(frozen=True)
class ConnectResult:
    """The connected machines in inventory order, and the errors of the other machines by name."""

    machines: tuple[ConnectedMachine, ...]
    failures: Mapping[str, errors.KubebootError]


class Connector(contextlib.AbstractContextManager["Connector"]):
    """Connects to machines when they are needed, and closes all connections on exit.

    `prepare` is called for each machine before it is used. It may raise the same errors as a connection.
    `takes_over`: the logins that the opener has already started are used instead of new ones.
    """

    def __init__(
        self,
        emit: Emit,
        opener: OpenHost,
        prepare: Callable[[ConnectedMachine], ConnectedMachine] = lambda machine: machine,
        *,
        takes_over: bool = True,
    ) -> None:
        self._started = opener.started if takes_over and isinstance(opener, LoginPrompter) else {}
        self.opener, self._prepare = opener, prepare
        self._emit, self._pool, self._dialling = emit, Pool(), tunnels.new_pool()
        self._jump_hosts: dict[str, threading.Semaphore] = {"": threading.Semaphore(MAX_CONNECTIONS)}
        self._hosts: dict[str, HostTarget] = {}
        self._background = ThreadPoolExecutor(MAX_CONNECTIONS, thread_name_prefix="connect")
        self._connecting: dict[str, Future[ConnectedMachine]] = {}
        self._reserved: set[str] = set()
        self._latest: dict[str, ConnectedMachine] = {}

    def __exit__(self, *exception: object) -> None:
        self._background.shutdown()
        for host in self._hosts.values():
            disconnect(host)

    def reserve(self, machines: Iterable[Machine]) -> None:
        """Keep slots for the servers among these machines. Workers that connect first would take them all."""
        for machine in machines:
            if is_server(machine) and machine.name not in self._reserved:
                self._reserved.add(machine.name)
                self._pool.reserve()

    def connect_early(self, machines: Iterable[Machine]) -> None:
        """Start to connect to the first of these machines in the background."""
        new = (machine for machine in machines if machine.name not in self._connecting)
        for machine in itertools.islice(new, EARLY_CONNECTIONS):
            self._start(machine)

    def connect_and_read(self, machine: Machine, look: Callable[[ConnectedMachine], T]) -> Future[T]:
        """Connect in the background, and return what `look` reads from the machine."""
        connecting = self._connecting.get(machine.name) or self._start(machine)
        return self._background.submit(lambda: look(_with_current_roles(machine, connecting.result())))

    def connect(self, machine: Machine) -> ConnectedMachine:
        """Return the connected machine with its facts. Raise Unreachable or another error on failure."""
        connecting = self._connecting.get(machine.name)
        if connecting is None:
            return self._connect(machine)
        return _with_current_roles(machine, connecting.result())

    def has_connected(self, name: str) -> bool:
        return name in self._latest

    def keep_connections(self) -> None:
        """Let later calls of `connect` return the machines that are connected, which nothing has changed."""
        for name in self._latest.keys() - self._connecting.keys():
            self._connecting[name] = Future()
            self._connecting[name].set_result(self._latest[name])

    def reuse(self, machine: Machine) -> ConnectedMachine:
        """Return the machine as it was last connected, or connect to it if it has not been."""
        return _with_current_roles(machine, self._latest.get(machine.name) or self.connect(machine))

    def connect_all(self, machines: Iterable[Machine]) -> ConnectResult:
        """Connect to all given machines in parallel."""
        by_name = {machine.name: machine for machine in machines}
        if isinstance(self.opener, LoginPrompter):
            self.opener.expect(by_name.values())
        reached, lost = map_parallel(by_name, self.connect, MAX_CONNECTIONS)
        return ConnectResult(tuple(reached.values()), lost)

    def verified_keys(self) -> dict[str, tuple[str, ...]]:
        """Return the host keys verified so far for each machine, including those of its jump hosts."""
        hosts = {name: host for name, host in self._hosts.items() if isinstance(host, SshHost)}
        return {name: host.connection.verified_keys for name, host in hosts.items()}

    def _start(self, machine: Machine) -> Future[ConnectedMachine]:
        self._connecting[machine.name] = self._background.submit(self._connect, machine)
        return self._connecting[machine.name]

    def _connect(self, machine: Machine) -> ConnectedMachine:
        connected = self._connect_with_prompts(machine)
        if isinstance(self.opener, LoginPrompter):
            self.opener.note_login(connected)
        prepared = self._latest[machine.name] = self._prepare(connected)
        return prepared

    def _connect_with_prompts(self, machine: Machine) -> ConnectedMachine:
        """Connect, and try again as long as the user's answers help."""
        self._emit(HostStage(machine.name, CONNECTING))
        if take_over := self._started.pop(machine, None):
            connected = take_over()
            self._hosts[machine.name] = connected.host
            return connected
        for _ in range(MAX_PROMPTS):
            host, begun = self._open(machine), retries.CLOCK.now()
            try:
                return self._log_in(machine, host)
            except errors.KubebootError as error:
                if retries.is_brief():  # The login has used up a part of the command's one deadline.
                    retries.record_silence(machine.name, begun)
                if not (
                    isinstance(self.opener, LoginPrompter) and self.opener.ask_about(error, machine, host)
                ):
                    raise
                disconnect(host)
        return self._log_in(machine, self._open(machine))

    def _open(self, machine: Machine) -> HostTarget:
        """Only workers wait for a connection. They need the servers to finish, and to free their slots."""
        self.reserve((machine,))
        host = self._hosts[machine.name] = self.opener(machine)
        if isinstance(host, SshHost) and not is_server(machine):
            host.connection.use_pool(self._pool, self._dialling)
        return host

    def _log_in(self, machine: Machine, host: HostTarget) -> ConnectedMachine:
        """Log in and read the facts. A dead machine does not delay others behind the same jump host."""
        jump_host = host.connection.shared_route if isinstance(host, SshHost) else ""
        limit = self._jump_hosts.setdefault(jump_host, threading.Semaphore(LOGINS_PER_JUMP_HOST))
        if not (isinstance(host, SshHost) and host.connection.has_jump_hosts):
            with limit:
                return _read_facts(machine, host)
        with host.connection.keep_connected():
            with limit:
                host.connection.connect_jump_hosts()
            return _read_facts(machine, host)


def is_server(machine: Machine) -> bool:
    """Return whether other machines depend on this one: a control plane, etcd machine or load balancer."""
    return bool(machine.roles - {"worker"})


def _with_current_roles(machine: Machine, connected: ConnectedMachine) -> ConnectedMachine:
    """A run may correct a machine's roles after it has connected, as it does for a user-managed etcd."""
    if connected.entry.roles == machine.roles:
        return connected
    return dataclasses.replace(connected, entry=dataclasses.replace(connected.entry, roles=machine.roles))


def _read_facts(machine: Machine, host: HostTarget) -> ConnectedMachine:
    discovered.require_plausible(machine, host)
    start, facts, end = time.time(), host.facts(), time.time()
    ahead = clocks.least_offset(facts.clock, start, end) if facts.clock else 0.0
    connected = ConnectedMachine(machine, host, facts, ahead)
    discovered.require_proof(connected)
    if (scope := read_only.Scope.current) and scope.is_thorough and facts.joined:
        read_only.ahead(lambda: _request_runtime(connected.spare_view()))
    return connected


def _request_runtime(view: HostView) -> None:
    """Start a Node's slowest reads, which then run while this computer is busy with its plan."""
    batch_reads.prefetch(view, view.images, view.lost_runtime_data, view.damaged_images)


def disconnect(host: HostTarget) -> None:
    """Close the connection. The next command reconnects and takes the machine's lock again."""
    if isinstance(host, SshHost):
        host.close()


@contextlib.contextmanager
def connect_all(
    machines: Sequence[Machine], emit: Emit, opener: OpenHost = open_host
) -> Iterator[ConnectResult]:
    """Connect to all machines in parallel, and close the connections on exit."""
    with Connector(emit, opener) as connector:
        yield connector.connect_all(machines)


def map_parallel(
    items: Mapping[str, K], work: Callable[[K], T], limit: int = MAX_PARALLEL
) -> tuple[dict[str, T], dict[str, errors.KubebootError]]:
    """Call `work` for all items, at most `limit` at once; returns results and errors by name."""
    done: dict[str, T] = {}
    failed: dict[str, errors.KubebootError] = {}
    if not items:
        return done, failed
    with ThreadPoolExecutor(min(limit, len(items)), thread_name_prefix="machine") as pool:
        running = {name: pool.submit(work, item) for name, item in items.items()}
    for name, future in running.items():
        try:
            done[name] = bugs.confine(future.result)
        except errors.KubebootError as error:
            failed[name] = error
    return done, failed


def map_all(items: Mapping[str, K], work: Callable[[K], T]) -> dict[str, T]:
    """Like `map_parallel`, but raise the first error once all have finished."""
    done, failed = map_parallel(items, work)
    if failed:
        raise next(iter(failed.values()))
    return done


def read_all(
    connector: Connector, machines: Iterable[Machine], read: Callable[[ConnectedMachine], T]
) -> tuple[dict[str, T], dict[str, errors.KubebootError]]:
    """Call `read` for each machine while its connection is kept. Return results and errors by name."""

    def read_one(entry: Machine) -> T:
        machine = connector.reuse(entry)
        with machine.keep_connected():
            return read(machine)

    return map_parallel({machine.name: machine for machine in machines}, read_one, MAX_EXAMINED)


# The workstation needs no route to the cluster: SSH forwards its requests.


@dataclasses.dataclass(frozen=True)
class SshDialler:
    """Opens TCP connections from the machines. `hosts` is keyed by address."""

    hosts: Mapping[str, HostView]

    def dial(self, address: str, port: int, timeout: float) -> socket.socket:
        """Open a socket from the machine with this address, or else from any other. Raise if none can."""
        last: OSError | errors.Unreachable = OSError(f"no connected machine can reach {address}")
        for own in sorted(self.hosts, key=lambda own: own != address):
            try:
                return self.hosts[own].dial(address, port, timeout)
            except (OSError, errors.Unreachable) as error:
                last = error
        raise last
