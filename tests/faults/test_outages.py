"""During an outage, every command ends or begins its repair within one retry period, with one progress line.

By default, a seeded sample of the scenes runs.
"""

from __future__ import annotations

import random

import pytest

from tests.faults.outage import OUTAGES, measure
from tests.faults.scenes import SCENES

pytestmark = [pytest.mark.sim, pytest.mark.slow]

MARGIN = 60.0
CASES = [(name, outage) for name, scene in SCENES.items() if scene.has_cluster for outage in OUTAGES]
SAMPLE = random.Random(1).sample(CASES, 4)  # noqa: S311


@pytest.mark.parametrize(
    ("name", "outage"),
    [pytest.param(*case, marks=() if case in SAMPLE else pytest.mark.long) for case in CASES],
)
def test_an_outage_is_waited_for_once(name: str, outage: str) -> None:
    scene, stopped = SCENES[name], OUTAGES[outage]
    cluster, line = scene.start
    centre = cluster.centre.fork()
    stopped.cause(centre)
    if line.startswith("join "):  # By default, it waits five minutes for a cluster that may not exist yet.
        line += " --wait 15s"
    wait = measure(centre, line, scene.on, stopped.is_under_repair)
    assert wait.seconds <= stopped.period + MARGIN, wait.result.text[-2000:]
    assert len(wait.lines) <= 1, wait.lines
