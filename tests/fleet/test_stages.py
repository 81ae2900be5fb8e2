"""The stages of all staged runs with their steps and edges, compared with tests/golden/stages-*.txt.

A new step appears here in the stage that runs it. Write the files again, and read their difference:

    UPDATE_GOLDEN=1 pytest tests/fleet/test_stages.py
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from typing import Any

import pytest

from tests.cli.support import golden
from tests.fakes.datacentre.clusters import DEDICATED, PATCH, SMALL, STACKED
from tests.fakes.datacentre.trace import Trace
from tests.fakes.graphs import describe_plan, list_plans
from tests.fleet import operations
from tests.fleet.operations import ABORT, ADD_IPV6, ADOPT, ENCRYPT, ROTATE, UPDATE_OS, UPGRADE
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

RUNS = {
    "upgrade": ((STACKED, UPGRADE, ABORT), (SMALL, f"upgrade apply {PATCH}", ABORT), (DEDICATED, UPGRADE)),
    "rotation": (
        (STACKED, f"{ROTATE} sa"),
        (STACKED, f"{ROTATE} ca"),
        (SMALL, f"{ROTATE} etcd-ca"),
        (SMALL, f"{ROTATE} encryption"),
        (SMALL, f"{ROTATE} front-proxy-ca --until sign", f"{ROTATE} front-proxy-ca --undo"),
    ),
    "adoption": ((STACKED, ADOPT, "adopt --undo"),),
    "ipv6": ((STACKED, ADD_IPV6), (DEDICATED, ADD_IPV6)),
    "os": ((STACKED, UPDATE_OS), (DEDICATED, "os reboot")),
    "network-switch": ((SMALL, ENCRYPT, "up --network-encryption none"),),
}
"""For each golden file: the machines of a cluster, followed by the commands that run on it."""


@pytest.mark.parametrize("change", RUNS)
def test_stages_have_the_recorded_steps_and_edges(change: str) -> None:
    lines: list[str] = []
    plans: dict[tuple[str, ...], str] = {}
    for machines, *commands in RUNS[change]:
        for count, command in enumerate(commands, 1):
            trace = operations.after(machines, *commands[:count]).trace
            lines += (f"# {machines}: kubeboot {command}", *_describe_log(trace, plans), "")
    golden(f"stages-{change}.txt", "\n".join((*lines, *list_plans(plans))))


def _describe_log(trace: Trace, plans: dict[tuple[str, ...], str]) -> Iterator[str]:
    """Yield a line for each notice and each batch of machines. Name each distinct plan in `plans`."""
    for entry in trace.log:
        if isinstance(entry, str):
            yield re.sub(r"until-[\w-]+", "until-DATE-KEY", entry)
            continue
        parts = []
        for work in entry:
            steps = (
                re.sub(rf"\b{work.machine}\b", "NODE", line) for line in sorted({*describe_plan(work.plan)})
            )
            name = plans.setdefault((f"command: {work.plan.command}", *steps), f"plan {len(plans) + 1}")
            parts.append(f"{work.machine}: {work.stage} [{name}]")
        yield f"  {'; '.join(parts)}"


# Resuming after a failed run.


class _FailingStages:
    """A listener that sets failpoints at all steps, in each stage that has not failed before."""

    def __init__(self, steps: Iterable[str]) -> None:
        self._points = ",".join(f"{step}:before-1:error" for step in steps)
        self.begun: list[str] = []
        self.failed: list[str] = []

    def __call__(self, event: Any) -> None:
        if event["kind"] == "HostStage":
            self.begun.append(event["stage"])
            is_spared = event["stage"] in (*self.failed, *_OUTSIDE_THE_CHANGE)
            os.environ["KUBEBOOT_FAIL"] = "" if is_spared else self._points
        elif event["kind"] == "StepEvent" and event["state"] == "failed":
            self.failed.append(self.begun[-1])


_OUTSIDE_THE_CHANGE = ("preparing", "recording", "finishing", "spreading CoreDNS")


@pytest.mark.parametrize("line", [UPGRADE, *map(long, (f"{ROTATE} ca", ADOPT, ADD_IPV6))])
def test_after_a_failure_in_any_stage_init_is_refused_and_the_same_command_finishes(line: str) -> None:
    """Each run gets one stage further than the one before it."""
    steps = {event["step"] for event in operations.after(SMALL, line).report.of_kind("StepEvent")}
    cluster, stages, known = operations.before(SMALL, line), _FailingStages(steps), 0
    while (report := cluster.run(line, operations.SETTINGS.get(line), listen=stages)).code:
        assert len(stages.failed) > known, report.last
        assert stages.begun[-1] in (stages.failed[known], "uncordoning"), "no stage begins after a failure"
        known = len(stages.failed)
        if "recording" in stages.begun:
            assert "is still in progress" in cluster.run_on("cp-1", "init").err, stages.failed
    assert len(set(stages.failed)) >= 3
    cluster.run("plan").require_success()
