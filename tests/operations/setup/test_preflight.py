"""The handling of preflight findings that all commands share."""

from __future__ import annotations

import pytest

from kubeboot.base import errors
from kubeboot.cli.console import Terminal
from kubeboot.cli.output import text
from kubeboot.cluster.setup import preflight
from kubeboot.engine.events import Event, Notice, PredictedRefusal
from kubeboot.preflight.model import Finding

SWAP = Finding("Swap", "swap is on", "swapoff -a", host="cp-1")


def test_a_dry_run_warns_of_findings_that_would_stop_a_real_run() -> None:
    told: list[Event] = []
    preflight.raise_for_findings((SWAP,), told.append, dry=True)
    assert told == [PredictedRefusal("warning", "Swap: swap is on; swapoff -a", "cp-1")]
    with pytest.raises(errors.PreflightFailed):
        preflight.raise_for_findings((SWAP,), told.append)


def test_a_finding_that_stops_the_run_is_printed_as_an_error() -> None:
    told: list[Event] = []
    with pytest.raises(errors.PreflightFailed):
        preflight.raise_for_findings((SWAP,), told.append, emit_errors=True)
    printed = [text.format_notice(event, Terminal()) for event in told if isinstance(event, Notice)]
    assert printed == ["error: cp-1: Swap: swap is on; swapoff -a"]
