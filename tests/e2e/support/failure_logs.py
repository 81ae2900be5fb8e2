"""Keep the machines' logs of each failure in a directory of its own, outside the checkout."""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Iterable
from pathlib import Path

import pytest
from lablib import machine_logs, machine_state

RUNNING_LABS = pytest.StashKey[list[str]]()


def save(test: str, report: str, labs: Iterable[str]) -> Path:
    """Write the report and the logs of these labs to a new directory, and return it."""
    parent = Path(os.environ.get("KUBEBOOT_TEST_LOGS", tempfile.gettempdir()))
    parent.mkdir(parents=True, exist_ok=True)
    name = re.sub(r"\W+", "-", test.removeprefix("tests/e2e/"))[:150]
    directory = Path(tempfile.mkdtemp(prefix=f"kubeboot-{name}-", dir=parent))
    (directory / "failure.txt").write_text(report)
    for lab in filter(None, map(machine_state.load, labs)):
        machine_logs.collect(lab, directory)
    return directory
