"""Waits for machines that reboot. Each attempt has a new connection: an old one may hang for minutes."""

from __future__ import annotations

from collections.abc import Sequence

from kubeboot.base import errors, timeouts, unknown, waiting
from kubeboot.engine.events import Emit, Notice
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.login import OpenHost
from kubeboot.fleet.runs import health, staged_run
from kubeboot.host.os_updates import REBOOT_REQUEST
from kubeboot.inventory.model import Machine, excluding
from kubeboot.operations.os import survey
from kubeboot.operations.os.options import MaintenanceOptions

INTERVAL = 2.0
REASON = "KB_REBOOT"
_CONSOLE_HINT = "check its console, or allow more time with --reboot-timeout"
_JOBS_HINT = "`systemctl list-jobs` and `systemd-inhibit --list` on the machine show what delays it"


def _find_absence(machine: Machine, opener: OpenHost, *, must_boot: bool) -> errors.KubebootError | None:
    """Return why the machine is not back yet. With `must_boot`, a pending reboot request counts too."""
    host = opener(machine)

    def read() -> errors.KubebootError | None:
        if host.is_shutting_down():
            return errors.TimedOut("it is still shutting down", hint=_JOBS_HINT)
        if must_boot and host.stat(REBOOT_REQUEST):
            return errors.TimedOut("it is still running and has not started to shut down", hint=_JOBS_HINT)
        return None

    try:
        with waiting.probing():
            found = unknown.attempt(read)
    finally:
        connect.disconnect(host)
    return found.error if isinstance(found, unknown.Unknown) else found


def _is_temporary(absence: errors.KubebootError) -> bool:
    """Return whether waiting can help. A refused login may need input from the user instead."""
    return absence.is_temporary or absence.reason in (errors.Unreachable.reason, errors.TimedOut.reason)


def wait_for_return(machine: Machine, opener: OpenHost, seconds: float, *, must_boot: bool = True) -> None:
    """Wait for the machine. Raise TimedOut (KB_REBOOT) with the last cause if it is not back in time."""
    hint = ""

    def probe() -> waiting.NotYet | None:
        nonlocal hint
        absence = _find_absence(machine, opener, must_boot=must_boot)
        if absence is None or not (must_boot or _is_temporary(absence) or absence.reason == "KB_AUTH"):
            return None
        is_silent = absence.reason == errors.Unreachable.reason
        hint = _CONSOLE_HINT if is_silent else absence.hint or "check its console"
        return waiting.NotYet(absence.message.removeprefix(f"{machine.name}: "))

    result = waiting.poll(
        probe, f"{machine.name} to return", seconds, interval=INTERVAL, report=waiting.silently
    )
    if isinstance(result, waiting.Expired):
        otherwise = f", or leave it out with {excluding(machine.name)}" if machine.role == "worker" else ""
        raise errors.TimedOut(
            f"{machine.name} has not come back from its reboot after {result.waited:.0f} s: {result.state}",
            hint=f"{hint}; then run the same command again{otherwise}",
            reason=REASON,
            host=machine.name,
        )


def wait_for_interrupted(options: MaintenanceOptions, emit: Emit, opener: OpenHost) -> None:
    """Wait for the machines that an interrupted run has left rebooting."""
    machines = {machine.name: machine for machine in options.fleet.inventory.select(options.fleet.limit)}
    absences, _ = connect.map_parallel(machines, lambda each: _find_absence(each, opener, must_boot=False))
    away = [machines[name] for name, absence in absences.items() if absence and _is_temporary(absence)]

    def wait(machine: Machine, seconds: float) -> None:
        text = f"the machine may be rebooting; waiting up to {timeouts.scaled(seconds):.0f} s"
        emit(Notice("info", text, machine.name))
        wait_for_return(machine, opener, seconds, must_boot=False)

    def read_rebooting() -> Sequence[str]:
        with staged_run.preview_cluster(options.purpose, options.fleet, lambda event: None, opener) as run:
            return survey.read_record(run).current

    rebooting = unknown.attempt(read_rebooting, errors.Unreachable) if away else ()
    if not isinstance(rebooting, unknown.Unknown):
        for machine in (each for each in away if each.name in rebooting):
            wait(machine, options.reboot_seconds)
    elif len(away) == 1:
        # The record is unreadable while the only control plane reboots. If it stays down, the run reports it.
        unknown.attempt(lambda: wait(away[0], min(options.reboot_seconds, health.API_START)), errors.TimedOut)
