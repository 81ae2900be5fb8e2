"""The files, units and objects that a command creates, taken from its plan and its journal."""

from __future__ import annotations

from kubeboot.components.network.network_policies import EnsureEnforcerForDns
from kubeboot.engine import journal
from kubeboot.engine.undo import RemovePath, RestoreFile, RestoreLink, RestoreUnit
from kubeboot.kube.clients.api import Object
from kubeboot.steps.objects import EnsureObject
from tests.fakes.commands import Command

_WRITTEN_BY_FLANNEL = ("/run/flannel/", "/etc/cni/net.d/")
"""flannel's pod may write these paths before a step does, so they are not always in the journal."""


def files(command: Command) -> dict[str, str]:
    """Return the id of the step that writes each regular file."""
    host = command.clean[0].host
    return {
        undo.path: step
        for step, undo in sorted(journal.read_undos(host), key=str)
        if isinstance(undo, RemovePath | RestoreFile | RestoreLink) and undo.path in host.files
        if not undo.path.startswith(_WRITTEN_BY_FLANNEL)
    }


def units(command: Command) -> list[str]:
    """Return the units that the command enables."""
    host = command.clean[0].host
    names = (undo.unit for _, undo in journal.read_undos(host) if isinstance(undo, RestoreUnit))
    return sorted(name for name in names if host.unit(name).enabled)


def objects(command: Command) -> dict[str, Object]:
    """Return the objects that the command applies, by the id of the step that keeps each up to date."""
    steps = (step for step in command.steps.steps if isinstance(step, EnsureObject))
    return {step.id: step.obj for step in steps if step.obj and not isinstance(step, EnsureEnforcerForDns)}
