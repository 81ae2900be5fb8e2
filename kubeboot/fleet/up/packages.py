"""A machine of a fleet that lacks `ip`: its addresses are unknown, so nothing else can be read or planned."""

from __future__ import annotations

import dataclasses

from kubeboot import errors
from kubeboot.actions.setup import packages, preflight
from kubeboot.engine.events import Emit
from kubeboot.fleet.access.connect import ConnectedMachine
from kubeboot.fleet.options import FleetOptions
from kubeboot.plans import up


@dataclasses.dataclass(frozen=True)
class RequireIp:
    """Is called for each machine as soon as it is connected. `dry_run`: nothing is installed."""

    options: FleetOptions
    emit: Emit
    dry_run: bool = False

    def __call__(self, machine: ConnectedMachine) -> ConnectedMachine:
        """The machine with its addresses; PreflightFailed if `ip` is missing and is not installed."""
        if not preflight.lacks_ip(machine.facts):
            return machine
        try:
            self._install(machine)
        except errors.KubebootError as error:
            error.host = machine.name
            raise
        return dataclasses.replace(machine, facts=machine.host.facts())

    def _install(self, machine: ConnectedMachine) -> None:
        options = self.options
        is_selected = machine.entry in options.inventory.select(options.limit)
        step = preflight.check_without_ip(
            up.machine_spec(options.spec, machine.entry),
            machine.role,
            machine.facts,
            machine.view(),
            options.ignore_preflight,
            self.emit,
            may_install=options.install_packages and is_selected and not self.dry_run,
            emit_errors=True,
        )
        packages.lock_and_install(step, machine.host, self.emit)
