"""The part of a run that may change machines."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Iterator

from kubeboot.fleet.access.locks import Locks
from kubeboot.fleet.runs.run import FleetRun


@contextlib.contextmanager
def locking(run: FleetRun, command: str = "") -> Iterator[Locks]:
    """Yield the run's locks, none of which is taken yet. Within the block, each task locks its machine."""
    runner = run.runner
    with Locks(run.lead, command or run.purpose.name) as locks:
        run.runner = dataclasses.replace(runner, locks=locks)
        try:
            yield locks
        finally:
            run.runner = runner
