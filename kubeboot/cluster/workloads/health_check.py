"""The user's own check before each machine, for what readiness does not show."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import tempfile
from collections.abc import Callable

from kubeboot.base import errors, waiting

REASON = "KB_HEALTH_CHECK"
_PAUSE = 3.0
_CANNOT_RUN = (126, 127)
"""The shell's exit codes for a command that is not executable, or does not exist."""
_SHOWN = 300


def require(command: str, machine: str, seconds: float, tell: Callable[[str], None], pool: str = "") -> None:
    """Repeat the shell command until it succeeds. It is never printed, because it may contain a secret."""
    deadline, last = waiting.Deadline(seconds), ""
    check = f"the health check of the pool {pool}" if pool else "the health check"
    source = f"pools.{pool}.healthCheck" if pool else "--health-check"

    def probe() -> waiting.NotYet | None:
        nonlocal last
        code, output = run_once(command, machine, deadline)
        if code == 0:
            return None
        if code is None:
            return waiting.NotYet(last or "it has not exited")
        is_first, last = not last, f"it exited with code {code}{f': {output}' if output else ''}"
        if code in _CANNOT_RUN:
            message = f"{machine} was not changed, because {check} cannot run: {last}"
            raise errors.UsageProblem(message, hint=f"correct the command in {source}", reason=REASON)
        if is_first:
            tell(f"waiting up to {deadline.remaining:.0f}s for {check} before {machine}: {last}")
        return waiting.NotYet(last)

    expired = waiting.poll(probe, check, deadline, interval=_PAUSE, report=waiting.silently)
    if expired is not None:
        raise errors.TimedOut(
            f"{machine} was not changed, because {check} has not passed in {expired.waited:.0f}s: "
            f"{expired.state}",
            hint="run the same command again once the check passes, or raise --workload-timeout",
            reason=REASON,
        )


def run_once(command: str, machine: str, deadline: waiting.Deadline) -> tuple[int | None, str]:
    """Return the exit code, or None if the command was killed at the deadline, and the end of its output."""
    with (
        tempfile.TemporaryFile() as output,
        subprocess.Popen(
            ("/bin/sh", "-c", command),
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env={**os.environ, "KUBEBOOT_MACHINE": machine},
            start_new_session=True,
        ) as child,
    ):
        try:
            waiting.poll(
                lambda: waiting.unless("it is running" if child.poll() is None else None),
                f"the health check before {machine}",
                deadline,
            )
        finally:
            if (code := child.poll()) is None:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(child.pid, signal.SIGKILL)
        output.seek(max(0, output.seek(0, os.SEEK_END) - _SHOWN))
        return code, " ".join(output.read().decode(errors="replace").split())
