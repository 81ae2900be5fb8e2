"""The benchmark of large clusters: a small run, and its bars."""

from __future__ import annotations

import dataclasses
import subprocess
import sys

import pytest

from tests.bench import machines, scale_main
from tests.bench.scale_cluster import Cost

CHEAP = Cost(0, 1000, 0, 10**6, 600, 10**6, 1, [], 0, 1, [])


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.needs("linux")
def test_every_command_succeeds_on_a_small_cluster() -> None:
    """The benchmark forks, which is unsafe beside the threads of the test runner."""
    code = "from tests.bench import scale_main; raise SystemExit(scale_main.main(['--machines', '12']))"
    env = {**machines.workstation(), "PYTHONPATH": ":".join(sys.path)}
    done = subprocess.run((sys.executable, "-c", code), env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr


@pytest.mark.parametrize(
    ("key", "figure", "bar"),
    [
        ((100, "upgrade"), "requests", 9_700),
        ((100, "upgrade"), "bytes", 480_000_000),
        ((100, "reboot"), "seconds", 1200),
        ((300, "doctor"), "requests", 3600),
        ((300, "doctor"), "bytes", 3_600_000),
        ((1000, "up"), "memory", 10**9),
        ((1000, "up"), "code", 0),
    ],
)
def test_a_bar_is_missed_only_above_it(key: tuple[int, str], figure: str, bar: int) -> None:
    others = {(100, "reboot-no-wait"): CHEAP, (100, "doctor"): CHEAP}
    for excess in (0, 1):
        costs = {**others, key: dataclasses.replace(CHEAP, **{figure: bar + excess})}
        assert len(list(scale_main.find_missed(costs))) == excess
