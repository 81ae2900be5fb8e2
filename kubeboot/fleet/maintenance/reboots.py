"""Waits for machines that reboot. Each attempt has a new connection: an old one may hang for minutes."""

from __future__ import annotations

import contextlib
import threading
import time

from kubeboot import errors, timeouts
from kubeboot.engine.events import Emit, Notice
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.login import OpenHost
from kubeboot.fleet.maintenance import survey
from kubeboot.fleet.maintenance.options import MaintenanceOptions
from kubeboot.fleet.runs import health, staged_run
from kubeboot.host.api import HostTarget
from kubeboot.host.os_updates import REBOOT_REQUEST
from kubeboot.host.ssh.host import SshHost
from kubeboot.inventory.model import Machine

INTERVAL = 2.0
REASON = "KB_REBOOT"
_JOBS_HINT = "`systemctl list-jobs` and `systemd-inhibit --list` on the machine show what delays it"


def disconnect(host: HostTarget) -> None:
    """Close the connection. The next command reconnects and takes the machine's lock again."""
    if isinstance(host, SshHost):
        host.close()


def _find_absence(machine: Machine, opener: OpenHost, *, must_boot: bool) -> errors.KubebootError | None:
    """Return why the machine is not back yet. With `must_boot`, a pending reboot request counts too."""
    host = opener(machine)
    try:
        if host.is_shutting_down():
            return errors.TimedOut("it is still shutting down", hint=_JOBS_HINT)
        if must_boot and host.stat(REBOOT_REQUEST):
            return errors.TimedOut("it is still running and has not started to shut down", hint=_JOBS_HINT)
    except errors.KubebootError as error:
        return error
    finally:
        disconnect(host)
    return None


def _is_temporary(absence: errors.KubebootError | None) -> bool:
    """Return whether waiting can help. A refused login may need input from the user instead."""
    return absence is not None and absence.reason in (errors.Unreachable.reason, errors.TimedOut.reason)


def wait_for_return(
    machine: Machine, opener: OpenHost, seconds: float, stop: threading.Event, *, must_boot: bool = True
) -> None:
    """Wait for the machine. Raise TimedOut (KB_REBOOT) with the last cause if it is not back in time."""
    start = time.monotonic()
    while not stop.wait(INTERVAL):
        absence = _find_absence(machine, opener, must_boot=must_boot)
        if absence is None or not (must_boot or _is_temporary(absence) or absence.reason == "KB_AUTH"):
            return
        if (waited := time.monotonic() - start) > seconds:
            is_silent = absence.reason == errors.Unreachable.reason
            hint = (
                "check its console, or allow more time with --reboot-timeout" if is_silent else absence.hint
            )
            raise errors.TimedOut(
                f"{machine.name} has not come back from its reboot after {waited:.0f} s:"
                f" {absence.message.removeprefix(f'{machine.name}: ')}",
                hint=f"{hint or 'check its console'}; then run the same command again",
                reason=REASON,
                host=machine.name,
            )
    raise errors.Interrupted(
        f"stopped while waiting for {machine.name}", hint="run the same command again to resume"
    )


def wait_for_interrupted(options: MaintenanceOptions, emit: Emit, opener: OpenHost) -> None:
    """Wait for the machines that an interrupted run has left rebooting."""
    machines = {machine.name: machine for machine in options.fleet.inventory.select(options.fleet.limit)}
    absences, _ = connect.map_parallel(machines, lambda each: _find_absence(each, opener, must_boot=False))
    away = [machines[name] for name, absence in absences.items() if _is_temporary(absence)]

    def wait(machine: Machine, seconds: float) -> None:
        seconds = timeouts.scaled(seconds)
        emit(Notice("info", f"the machine may be rebooting; waiting up to {seconds:.0f} s", machine.name))
        wait_for_return(machine, opener, seconds, threading.Event(), must_boot=False)

    if not away:
        return
    try:
        with staged_run.preview_cluster(options.purpose, options.fleet, lambda event: None, opener) as run:
            rebooting = survey.read_record(run).current
    except errors.Unreachable:
        # The record is unreadable while the only control plane reboots. If it stays down, the run reports it.
        if len(away) == 1:
            with contextlib.suppress(errors.TimedOut):
                wait(away[0], min(options.reboot_seconds, health.API_START))
        return
    for machine in away:
        if machine.name in rebooting:
            wait(machine, options.reboot_seconds)
