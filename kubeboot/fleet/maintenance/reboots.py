"""Waits for machines that reboot. Each attempt has a new connection: an old one may hang for minutes."""

from __future__ import annotations

import contextlib
import threading
import time

from kubeboot import errors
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
    """The next command connects again, and takes the machine's lock again."""
    if isinstance(host, SshHost):
        host.close()


def _find_absence(machine: Machine, opener: OpenHost, *, must_boot: bool) -> errors.KubebootError | None:
    """Why the machine is not back. `must_boot`: one that still has the request for a reboot is not."""
    host = opener(machine)
    try:
        if host.is_shutting_down():
            return errors.TimedOut("it is still shutting down", hint=_JOBS_HINT)
        if must_boot and host.stat(REBOOT_REQUEST):
            return errors.TimedOut("it still runs, and has not begun to shut down", hint=_JOBS_HINT)
    except errors.KubebootError as error:
        return error
    finally:
        disconnect(host)
    return None


def _is_temporary(absence: errors.KubebootError | None) -> bool:
    """A login that is refused may need an answer of the user instead of more time."""
    return absence is not None and absence.reason in (errors.Unreachable.reason, errors.TimedOut.reason)


def wait_for_return(
    machine: Machine, opener: OpenHost, seconds: float, stop: threading.Event, *, must_boot: bool = True
) -> None:
    """TimedOut (KB_REBOOT), with the last cause, if the machine does not answer in time."""
    start = time.monotonic()
    while not stop.wait(INTERVAL):
        absence = _find_absence(machine, opener, must_boot=must_boot)
        if absence is None or not (must_boot or _is_temporary(absence) or absence.reason == "KB_AUTH"):
            return
        if (waited := time.monotonic() - start) > seconds:
            is_silent = absence.reason == errors.Unreachable.reason
            hint = (
                "look at its console, or give it more time with --reboot-timeout"
                if is_silent
                else absence.hint
            )
            raise errors.TimedOut(
                f"{machine.name} has not come back from its reboot after {waited:.0f} s:"
                f" {absence.message.removeprefix(f'{machine.name}: ')}",
                hint=f"{hint or 'look at its console'}; then run the same command again",
                reason=REASON,
                host=machine.name,
            )
    raise errors.Interrupted(f"stopped while waiting for {machine.name}", hint="the same command continues")


def wait_for_interrupted(options: MaintenanceOptions, emit: Emit, opener: OpenHost) -> None:
    """Wait for the machines that an interrupted run has left rebooting."""
    machines = {machine.name: machine for machine in options.fleet.inventory.select(options.fleet.limit)}
    absences, _ = connect.map_parallel(machines, lambda each: _find_absence(each, opener, must_boot=False))
    away = [machines[name] for name, absence in absences.items() if _is_temporary(absence)]

    def wait(machine: Machine, seconds: float) -> None:
        seconds *= options.fleet.timeout_scale
        emit(Notice("info", f"it may be rebooting: waiting up to {seconds:.0f} s for it", machine.name))
        wait_for_return(machine, opener, seconds, threading.Event(), must_boot=False)

    if not away:
        return
    try:
        with staged_run.preview_cluster(options.purpose, options.fleet, lambda event: None, opener) as run:
            rebooting = survey.read_record(run).current
    except errors.Unreachable:
        # The record cannot be read while the only control plane reboots. If it stays away, the run says so.
        if len(away) == 1:
            with contextlib.suppress(errors.TimedOut):
                wait(away[0], min(options.reboot_seconds, health.API_START))
        return
    for machine in away:
        if machine.name in rebooting:
            wait(machine, options.reboot_seconds)
