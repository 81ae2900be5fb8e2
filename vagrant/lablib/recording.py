"""Record `init` and `join` on a lab's empty machines, and write their output into the documentation."""

from __future__ import annotations

import argparse

from kubeboot.base import errors
from lablib import machine_state, recording_pages, recording_run, recording_transcript


def main() -> None:
    """Record if a lab is named, and update the pages from the saved transcript."""
    parser = argparse.ArgumentParser(prog="vagrant/record", description=__doc__)
    parser.add_argument("--name", help="record in this lab; without it, use the saved transcript")
    name = parser.parse_args().name
    try:
        if name:
            recording_transcript.save(recording_run.record(machine_state.require(name)))
        transcript = recording_transcript.load()
        for path in recording_pages.PAGES:
            path.write_text(recording_pages.filled(path.read_text("utf-8"), transcript), "utf-8")
    except errors.KubebootError as error:
        raise SystemExit(
            f"error: {error.message}" + (f"\nhint: {error.hint}" if error.hint else "")
        ) from None
