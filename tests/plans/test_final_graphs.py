"""The graphs that `init`, `join` and `up` run after all passes, compared with tests/golden/graph-*.txt.

Write the files again, and read their difference:

    UPDATE_GOLDEN=1 pytest tests/plans/test_final_graphs.py
"""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.cluster.machine import run_plan
from kubeboot.engine.plan import Plan
from tests.cli.support import golden
from tests.fakes.datacentre import boundary
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.trace import Trace
from tests.fakes.graphs import describe_plan, list_plans

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def lines_of(plan: Plan) -> tuple[str, ...]:
    return (f"command: {plan.command}", *sorted(describe_plan(plan)))


def test_init_and_join_run_the_recorded_graphs() -> None:
    centre, run = DataCentre(), run_plan.run_and_report
    plans: list[tuple[str, ...]] = []

    def record(plan: Plan, *arguments: Any, **options: Any) -> Any:
        plans.append(lines_of(plan))
        return run(plan, *arguments, **options)

    with boundary.replacing((run_plan, "run_and_report", record)):
        centre.run("init", on="cp-1").require_success()
        command = centre.run("init", on="cp-1").require_success().out
        centre.run(command.partition("kubeboot ")[2], on="w-1").require_success()
    new, repeated, joined = plans
    golden("graph-init.txt", "\n".join(list_plans({new: "new machine", repeated: "repeated"})))
    golden("graph-join.txt", "\n".join(list_plans({joined: "new worker"})))


def test_up_runs_the_recorded_graphs() -> None:
    centre, trace = DataCentre(), Trace()
    with trace.observing():
        centre.run(f"up --config {centre.config('cp-1 cp-2 w-1')}").require_success()
    works = (work for entry in trace.log if not isinstance(entry, str) for work in entry)
    ordered = sorted(works, key=lambda work: work.machine)
    plans = {lines_of(work.plan): f"{work.machine}: {work.stage}" for work in ordered}
    golden("graph-up.txt", "\n".join(list_plans(plans)))
