"""Steps for systemd units, and for units that read their files only when they start."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Iterator, Sequence
from typing import ClassVar, Protocol

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.engine.step import Blocked, Check, Drift, Impact, Ok, Step, Target, View
from kubeboot.engine.undo import RestoreUnit, Undo
from kubeboot.engine.values import Values
from kubeboot.host import api
from kubeboot.host.model import Unit

UNIT_DIRECTORY = "/etc/systemd/system"
INPUTS_VARIABLE = "KUBEBOOT_INPUTS"
"""The environment variable of a unit's process with the digest of the inputs that it was started with."""
_SEE_JOURNAL = "see `journalctl -u {}`, then run the same command again"


class EnsureActive(Step):
    """An enabled and active unit without a process of its own: a timer, or a oneshot service."""

    unit: str
    triggers: str = ""
    """The unit that a timer starts. systemd must also have loaded that unit's current file."""

    def check(self, view: View, values: Values) -> Check:
        unit = view.host.unit(self.unit)
        if unit.active != "active":
            return _not_active(self.unit)
        if unit.stale or self._triggers_stale_unit(view.host):
            return Drift(f"restart {self.unit}: its file has changed", "change")
        return Ok() if unit.enabled else Drift(f"enable {self.unit}", "change")

    def _is_stale(self, host: api.HostView) -> bool:
        return host.unit(self.unit).stale or self._triggers_stale_unit(host)

    def _triggers_stale_unit(self, host: api.HostView) -> bool:
        return bool(self.triggers) and host.unit(self.triggers).stale

    def undo(self, view: View) -> Sequence[Undo]:
        """Stopping a timer does not stop a run of its service, which could then write files again."""
        service = undo_unit(view, self.triggers) if self.triggers else ()
        return (*service, *undo_unit(view, self.unit))

    def apply(self, target: Target, values: Values) -> None:
        unit = target.host.unit(self.unit)
        is_stale = unit.stale or self._triggers_stale_unit(target.host)
        if is_stale or not (unit.enabled and unit.never_ran):
            target.host.enable(self.unit, reload=is_stale)
        target.host.restart(self.unit)


class EnsureEnabled(Step):
    """A unit that starts at boot. Enabling it reloads systemd early, before other steps need that."""

    unit: str
    new_units: tuple[str, ...] = ()
    """Units that did not exist before this run. The same command enables them, with the same reload."""
    triggered_units: tuple[str, ...] = ()
    """The services that these start, which `reset` must stop after them."""
    cost: float = 0.2

    def check(self, view: View, values: Values) -> Check:
        names = ", ".join((self.unit, *self.new_units))
        return Ok() if view.host.unit(self.unit).enabled else Drift(f"enable {names}", "create")

    def undo(self, view: View) -> Sequence[Undo]:
        new = (RestoreUnit(unit, False, False) for unit in (*self.triggered_units, *self.new_units))
        return (*undo_unit(view, self.unit), *new)

    def apply(self, target: Target, values: Values) -> None:
        target.host.enable(self.unit, *self.new_units)


class EnsureRunning(Step):
    """An active unit whose files are not managed by kubeboot. It is never restarted."""

    unit: str

    def check(self, view: View, values: Values) -> Check:
        return Ok() if view.host.unit(self.unit).active == "active" else _not_active(self.unit)

    def apply(self, target: Target, values: Values) -> None:
        target.host.start(self.unit)


class EnsureService(Step):
    """Another software's unit is enabled and has been started. It is never restarted, and has no undo."""

    unit: str
    cost: float = 0.5

    def check(self, view: View, values: Values) -> Check:
        unit = view.host.unit(self.unit)
        if unit.active != "active" and not unit.has_finished:
            return _not_active(self.unit)
        return Ok() if unit.enabled or unit.is_static else Drift(f"enable {self.unit}", "change")

    def apply(self, target: Target, values: Values) -> None:
        host = target.host
        if not (unit := host.unit(self.unit)).loaded or unit.stale:
            host.daemon_reload()  # An installation of packages does not tell systemd.
            unit = host.unit(self.unit)
        if not unit.loaded:
            message, hint = no_service(self.unit)
            raise errors.KubebootError(message, hint=hint, reason=Blocked.reason)
        if not (unit.enabled or unit.is_static):
            host.enable(self.unit)
        if unit.active == "failed":
            host.reset_failed(self.unit)  # It may have reached its limit of starts.
        with _explaining(host, self.unit):
            host.start(self.unit)


def no_service(unit: str) -> tuple[str, str]:
    """Return the message and the hint for a listed unit that cannot be loaded."""
    hint = f"see `systemctl status {arg(unit)}`; correct the name, or list its package in `packages`"
    return f"the unit {unit} does not exist, or is masked or invalid", hint


@contextlib.contextmanager
def _explaining(host: api.HostView, unit: str) -> Iterator[None]:
    try:
        yield
    except api.CommandFailed as error:
        error.output = host.journal_tail(unit) or error.output
        error.hint = error.hint or _SEE_JOURNAL.format(arg(unit))
        raise


class EnsureDisabled(Step):
    """A unit that is stopped and disabled. Its files are kept."""

    unit: str

    def check(self, view: View, values: Values) -> Check:
        unit = view.host.unit(self.unit)
        if unit.active == "active" or unit.enabled:
            return Drift(f"stop {self.unit}", "remove")
        return Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        return undo_unit(view, self.unit)

    def apply(self, target: Target, values: Values) -> None:
        target.host.stop(self.unit)
        target.host.disable(self.unit)


class RestartUnit(Step):
    """Reloads systemd and restarts the unit with its current files."""

    unit: str
    converges: ClassVar[bool] = False

    def check(self, view: View, values: Values) -> Check:
        return Drift(f"restart {self.unit}", "change")

    def apply(self, target: Target, values: Values) -> None:
        target.host.daemon_reload()
        restart(target.host, self.unit)


def restart(host: api.HostTarget, unit: str) -> None:
    """Restart a unit. systemd's count of its crashes would otherwise include those before this change."""
    if host.unit(unit).restarts:
        host.reset_failed(unit)
    host.restart(unit)


class FileReader(Protocol):
    """A process that reads a file only when it starts."""

    def prepare_restart(self, target: Target) -> None:
        """Make sure that the process restarts after the file has changed; called before the change."""
        ...

    def undo_prepare_restart(self, view: View) -> Sequence[Undo]:
        """Return the records that undo `prepare_restart`."""
        ...


@dataclasses.dataclass(frozen=True)
class UnitReader:
    """A systemd unit that reads files only when it starts.

    If a file was edited manually, the process may be using the edited content while still having the expected
    digest, so EnsureUnit would not restart it. The unit is therefore stopped before the file is corrected,
    and EnsureUnit starts it again.
    """

    unit: str
    digest: str
    """The inputs' digest, as in EnsureUnit."""

    def prepare_restart(self, target: Target) -> None:
        if self._has_digest(target.view):
            target.host.stop(self.unit)

    def undo_prepare_restart(self, view: View) -> Sequence[Undo]:
        return undo_unit(view, self.unit) if self._has_digest(view) else ()

    def _has_digest(self, view: View) -> bool:
        unit = view.host.unit(self.unit)
        return unit.active == "active" and unit.environment.get(INPUTS_VARIABLE) == self.digest


class EnsureUnit(Step):
    """An enabled and active unit whose process was started with the current inputs."""

    unit: str
    digest: str
    """The digest of all inputs of the unit. It is restarted if its process was started with another."""
    enable: bool = True
    """Enable the unit, because no other step does."""
    impact: Impact = Impact.RESTART
    cost: float = 0.5

    def check(self, view: View, values: Values) -> Check:
        unit = view.host.unit(self.unit)
        if unit.active != "active":
            return _not_active(self.unit)
        if drift := self.compare_process(view.host, unit):
            return drift
        if self.enable and not unit.enabled:
            return Drift(f"enable {self.unit}", "change", no_impact=True)
        return Ok()

    def compare_process(self, host: api.HostView, unit: Unit) -> Drift | None:
        """Return why the active unit's process must be restarted, or None if it need not be."""
        if unit.environment.get(INPUTS_VARIABLE) != self.digest:
            return Drift(f"restart {self.unit}: its inputs have changed", "change")
        return None

    def undo(self, view: View) -> Sequence[Undo]:
        return undo_unit(view, self.unit)

    def apply(self, target: Target, values: Values) -> None:
        unit = target.host.unit(self.unit)
        if not unit.enabled:
            target.host.enable(self.unit)  # which reloads systemd too
        elif unit.stale or not unit.never_ran:
            target.host.daemon_reload()  # systemd does not notice a new directory of drop-ins by itself
        if unit.active == "active" and self.compare_process(target.host, unit) is None:
            return
        if unit.restarts:
            target.host.reset_failed(self.unit)  # as in `restart`
        with _explaining(target.host, self.unit):
            # restart also a unit that has failed, or waits for its automatic restart
            (target.host.start if unit.active == "inactive" else target.host.restart)(self.unit)


def _not_active(unit: str) -> Drift:
    stopped = Blocked(
        f"{unit} was started, but is no longer active", _SEE_JOURNAL.format(arg(unit)), "KB_NOT_CONVERGED"
    )
    return Drift(f"start {unit}", if_persistent=stopped)


def remove_unit(host: api.HostTarget, unit: str) -> None:
    """Stop, disable and remove one of kubeboot's units, if its file exists."""
    if host.stat(f"{UNIT_DIRECTORY}/{unit}"):
        host.stop(unit)
        host.disable(unit)
        remove_unit_file(host, unit)


def remove_unit_file(host: api.HostTarget, unit: str) -> None:
    """Remove a unit's file and its failed state, which would otherwise keep the system degraded."""
    if host.unit(unit).active == "failed":
        host.reset_failed(unit)
    host.remove(f"{UNIT_DIRECTORY}/{unit}")
    host.daemon_reload()


def undo_unit(view: View, unit: str) -> Sequence[Undo]:
    """Return the records that restore a unit's current state: running or stopped, enabled or disabled."""
    state = view.host.unit(unit)
    return (RestoreUnit(unit, state.active == "active", state.enabled),)
