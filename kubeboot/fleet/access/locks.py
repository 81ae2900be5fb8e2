"""Locks on the machines of a fleet: two runs never change the same machine.

A lock keeps a connection open. A run therefore keeps only the locks of the servers until it ends, which
excludes other workstations. It locks a worker during that worker's turns.
"""

from __future__ import annotations

import contextlib
import dataclasses
import threading
from collections.abc import Iterable, Iterator
from types import TracebackType

from kubeboot.base import errors
from kubeboot.cluster.machine.run_plan import describe_lock_holder
from kubeboot.engine import journal
from kubeboot.fleet.access.connect import is_server, map_parallel
from kubeboot.fleet.access.connected import ConnectedMachine


@dataclasses.dataclass
class _SharedLock:
    """One machine's lock, which is held as long as it has users."""

    mutex: threading.Lock
    held: contextlib.ExitStack = dataclasses.field(default_factory=contextlib.ExitStack)
    users: int = 0


class Locks(contextlib.AbstractContextManager["Locks"]):
    """The locks of one run. The lead is locked first, and its lock covers the whole fleet.

    Safe to use from several threads. A machine that responds slowly does not delay the locking of others.
    """

    def __init__(self, lead: ConnectedMachine, command: str) -> None:
        self._lead, self._command = lead, command
        self._stack = contextlib.ExitStack()
        self._mutex = threading.Lock()
        self._has_fleet = False
        self._locks: dict[str, _SharedLock] = {}

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stack.__exit__(kind, error, trace)

    def lock_fleet(self) -> None:
        """Lock the fleet. Raise Occupied if another run has locked it."""
        with self._mutex:
            if not self._has_fleet:
                self._stack.enter_context(self._holding(self._lead))
                self._has_fleet = True

    def lock(self, machine: ConnectedMachine) -> None:
        """Lock a server until the run ends; only check a worker. Raise Occupied if it is locked."""
        with contextlib.ExitStack() as turn:
            turn.enter_context(self.turn(machine))
            if is_server(machine.entry):
                with self._mutex:
                    self._stack.push(turn.pop_all())

    def lock_all(self, machines: Iterable[ConnectedMachine]) -> dict[str, errors.KubebootError]:
        """Lock the fleet, and call `lock` for these machines. Return the errors by name."""
        self.lock_fleet()
        return map_parallel({machine.name: machine for machine in machines}, self.lock)[1]

    @contextlib.contextmanager
    def turn(self, machine: ConnectedMachine) -> Iterator[None]:
        """Lock the fleet, and this machine within the block. Turns may be nested."""
        self.lock_fleet()
        with self._holding(machine):
            yield

    @contextlib.contextmanager
    def _holding(self, machine: ConnectedMachine) -> Iterator[None]:
        lock = self._locks.setdefault(machine.name, _SharedLock(threading.Lock()))
        with machine.keep_connected():
            with lock.mutex:
                if not lock.users:
                    holder = describe_lock_holder(self._command)
                    lock.held.enter_context(machine.host.lock(journal.LOCK, holder))
                lock.users += 1
            try:
                yield
            finally:
                with lock.mutex:
                    lock.users -= 1
                    if not lock.users:
                        lock.held.close()


@contextlib.contextmanager
def locked(lead: ConnectedMachine, command: str) -> Iterator[Locks]:
    """Lock one machine, or the fleet whose lead it is, immediately."""
    with Locks(lead, command) as locks:
        locks.lock_fleet()
        yield locks
