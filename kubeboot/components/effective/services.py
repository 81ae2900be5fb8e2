"""The arguments and the environment of a systemd service."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence

from kubeboot.host import batch_reads, unit_files
from kubeboot.host.api import HostView
from kubeboot.host.unit_files import UnitSettings


@dataclasses.dataclass(frozen=True)
class Service:
    """A service as it runs or, if `pid` is 0, as its files would start it."""

    unit: UnitSettings
    arguments: Sequence[str]
    environment: Mapping[str, str] = dataclasses.field(repr=False)
    pid: int = 0

    def after_restart(self) -> Service:
        """Return the service that the unit's files would start."""
        return _from_files(self.unit)


def read_service(host: HostView, name: str) -> Service:
    """Read a service by the full name of its unit."""
    state = batch_reads.fetch_and_read(host, lambda: host.unit(name))
    stored = _from_files(unit_files.read_unit(host, name))
    processes = batch_reads.fetch_and_read(host, host.processes) if state.pid else ()
    command = next((each.cmdline for each in processes if each.pid == state.pid), ())
    if not command:
        return stored
    # Only root can read the environment of the process.
    return Service(stored.unit, command[1:], state.environment or stored.environment, state.pid)


def _from_files(unit: UnitSettings) -> Service:
    return Service(unit, unit.command[1:], {name: each.value for name, each in unit.environment.items()})
