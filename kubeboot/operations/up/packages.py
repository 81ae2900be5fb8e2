"""Handles a machine that lacks the `ip` command, without which its addresses cannot be read."""

from __future__ import annotations

import dataclasses

from kubeboot.base import errors
from kubeboot.cluster.setup import packages, preflight
from kubeboot.engine.events import Emit
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.options import FleetOptions
from kubeboot.plans import up


@dataclasses.dataclass(frozen=True)
class RequireIp:
    """Ensures that each machine has `ip` as soon as it is connected. `dry_run` installs nothing."""

    options: FleetOptions
    emit: Emit
    dry_run: bool = False

    def __call__(self, machine: ConnectedMachine) -> ConnectedMachine:
        """Return the machine with its addresses. Raise PreflightFailed if `ip` remains missing."""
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
            offer=options.offer_packages if is_selected else None,
            emit_errors=True,
        )
        packages.lock_and_install(step, machine.host, self.emit)
