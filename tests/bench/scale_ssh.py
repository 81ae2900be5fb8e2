"""Makes the workers of a data centre wait for kubeboot's real pool of SSH connections.

A command, a lock and a turn each hold a slot. A tunnel holds one only while it is dialled.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import Iterator
from typing import Any

from kubeboot.fleet.access import login
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.host.api import HostTarget, HostView
from kubeboot.host.ssh.sessions import Pool
from tests.fakes.datacentre import boundary
from tests.fakes.datacentre.machine import Machine

_COMMANDS = {
    name
    for kind in (HostView, HostTarget)
    for name, member in vars(kind).items()
    if inspect.isfunction(member)
}


class _Pooled:
    def __init__(self, machine: Machine, pool: Pool) -> None:
        self._machine, self._pool = machine, pool

    def close(self) -> None:
        """A simulated machine has no connection."""

    def slot(self) -> contextlib.AbstractContextManager[None]:
        return self._pool.using(self)

    @contextlib.contextmanager
    def lock(self, *arguments: Any) -> Iterator[None]:
        with self.slot(), self._machine.lock(*arguments):
            yield

    def with_cached_commands(self) -> _Pooled:
        return self

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._machine, name)
        if name not in _COMMANDS:
            return member

        def run(*arguments: object, **options: object) -> object:
            with self.slot():
                return member(*arguments, **options)

        return vars(self).setdefault(name, run)


def pooled() -> contextlib.AbstractContextManager[None]:
    """Apply a pool to each command that a data centre runs within the block."""
    connected = boundary.connected

    def keep_connected(machine: ConnectedMachine) -> contextlib.AbstractContextManager[None]:
        return machine.host.slot() if isinstance(machine.host, _Pooled) else contextlib.nullcontext()

    @contextlib.contextmanager
    def limited(*arguments: Any) -> Iterator[None]:
        with connected(*arguments):
            pool, open_host = Pool(), login.open_host
            wrap = functools.cache(lambda host: _Pooled(host, pool) if host.name.startswith("w-") else host)
            with boundary.replacing(
                (login, "open_host", lambda *given: wrap(open_host(*given))),
                (ConnectedMachine, "keep_connected", keep_connected),
            ):
                yield

    return boundary.replacing((boundary, "connected", limited))
