"""Locks on the machines of a fleet: two runs never change the same machine."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager
from types import TracebackType

from kubeboot import errors
from kubeboot.actions.machine.run_plan import describe_lock_holder
from kubeboot.engine import journal
from kubeboot.fleet.access.connected import ConnectedMachine

MAX_MACHINES = 200
"""The most machines that one run changes besides the primary, since each lock keeps a connection open."""


class Locks(contextlib.AbstractContextManager["Locks"]):
    """The locks of one run. The primary control plane is locked first, and its lock covers the whole fleet.

    Safe to use from several threads.
    """

    def __init__(self, lead: ConnectedMachine, command: str) -> None:
        self._lead, self._command = lead, command
        self._stack = contextlib.ExitStack()
        self._mutex = threading.Lock()
        self._locked: set[str] = set()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stack.__exit__(kind, error, trace)

    def lock_fleet(self) -> None:
        """Lock the fleet. Raise Occupied if another run has locked it."""
        with self._mutex:
            self._lock_lead()

    def lock(self, machine: ConnectedMachine) -> None:
        """Lock a machine. Raise Occupied if it is locked, or KB_FLEET_SIZE if this run holds too many locks.

        A machine that responds slowly does not delay the locking of other machines.
        """
        with self._mutex:
            self._lock_lead()
            if machine.name in self._locked:
                return
            if len(self._locked) > MAX_MACHINES:
                raise _too_many_machines()
            self._locked.add(machine.name)
        lock = contextlib.ExitStack()
        try:
            lock.enter_context(self._lock(machine))
        except errors.KubebootError:
            with self._mutex:
                self._locked.discard(machine.name)
            raise
        with self._mutex:
            self._stack.push(lock)

    def lock_all(self, machines: Iterable[ConnectedMachine]) -> dict[str, errors.KubebootError]:
        """Lock the fleet and these machines; returns, by name, why some could not be locked."""
        failed: dict[str, errors.KubebootError] = {}
        self.lock_fleet()
        for machine in machines:
            try:
                self.lock(machine)
            except errors.KubebootError as error:
                failed[machine.name] = error
        return failed

    def briefly(self, machine: ConnectedMachine) -> AbstractContextManager[None]:
        """Lock a machine for one block, unless this run holds its lock. MAX_MACHINES does not apply."""
        with self._mutex:
            self._lock_lead()
            return contextlib.nullcontext() if machine.name in self._locked else self._lock(machine)

    def _lock_lead(self) -> None:
        if self._lead.name not in self._locked:
            self._stack.enter_context(self._lock(self._lead))
            self._locked.add(self._lead.name)

    def _lock(self, machine: ConnectedMachine) -> AbstractContextManager[None]:
        return machine.host.lock(journal.LOCK, describe_lock_holder(self._command))


@contextlib.contextmanager
def locked(lead: ConnectedMachine, command: str) -> Iterator[Locks]:
    """Lock one machine, or the fleet whose primary control plane it is, immediately."""
    with Locks(lead, command) as locks:
        locks.lock_fleet()
        yield locks


def _too_many_machines() -> errors.KubebootError:
    return errors.KubebootError(
        f"one run changes at most {MAX_MACHINES} machines, so this machine was skipped",
        hint="run the same command again to continue with the remaining machines",
        reason="KB_FLEET_SIZE",
    )
