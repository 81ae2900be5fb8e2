"""Detection of a machine that runs a restore drill.

Its API server describes the machines of the original cluster, so no command may treat it as a cluster.
"""

from __future__ import annotations

import contextlib
import os

from kubeboot.base import errors
from kubeboot.engine import journal
from kubeboot.host import batch_reads
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.pki import profiles

RUN = "drill"
"""The run in the journal, which is written before the first change, and which a reset removes last."""
ADMINISTRATOR = profiles.Identity("drill", "drill-admin", ("system:masters",))
KUBECONFIG = ADMINISTRATOR.path
"""A drill has no admin.conf, so that commands and scripts which use that file find no cluster."""


def is_drill(view: HostView) -> bool:
    """Return whether a drill was started on the machine, and has not been removed completely."""
    entries = batch_reads.fetch_and_read(view, lambda: journal.read_entries(view))
    return any(entry.get("run") == RUN for entry in entries)


def local_kubeconfig(path: str) -> str:
    """Return `path`, or the drill's kubeconfig if this machine has only that."""
    return KUBECONFIG if os.access(KUBECONFIG, os.F_OK) and not os.access(path, os.F_OK) else path


def require_none(view: HostView, machine: str = "this machine") -> None:
    """Raise Occupied (KB_DRILL) if the machine runs a drill."""
    if is_drill(view):
        raise refusal(machine)


def refuse_early(view: HostView) -> None:
    """Raise Occupied if a drill is visible without root. Before a change, `require_none` must follow."""
    with contextlib.suppress(CommandFailed):
        if view.stat(KUBECONFIG):
            raise refusal()


def refusal(
    machine: str = "this machine", problem: str = "runs a restore drill, which cannot be used as a cluster"
) -> errors.Occupied:
    """Return the error for a command that needs a cluster or an empty machine."""
    return errors.Occupied(
        f"{machine} {problem}; nothing was changed",
        hint=f"to remove the drill, run `sudo kubeboot reset` on {machine}",
        reason="KB_DRILL",
    )
