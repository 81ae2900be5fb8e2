"""The results of a dry run and of a real run on an in-memory machine that has drifted."""

from __future__ import annotations

import threading

import pytest

from kubeboot.base import timeouts
from kubeboot.engine import journal
from kubeboot.engine.dry_run import preview
from kubeboot.engine.events import Event, StepFinished
from kubeboot.engine.failpoints import FailpointCallback
from kubeboot.engine.plan import Plan
from kubeboot.engine.scheduler import HostContext, run
from kubeboot.engine.step import CLUSTER
from tests.fakes.commands import go
from tests.fakes.deaths import Killed, Killer
from tests.fakes.world import World


def look(world: World, plan: Plan) -> dict[str, StepFinished]:
    """Return the pending changes that a dry run reports, by step."""
    events: list[Event] = []
    preview(plan, {on: world.target(on).view for on in (world.host.name, CLUSTER)}, events.append)
    found = (event for event in events if isinstance(event, StepFinished))
    return {event.step: event for event in found if event.state != "ok"}


def rerun(world: World, plan: Plan) -> dict[str, StepFinished]:
    """Run the plan and return the changes that it made, by step."""
    events: list[Event] = []
    book = journal.Journal(world.host)
    book.begin(plan.command)
    sites = {on: HostContext(world.target(on), book) for on in (world.host.name, CLUSTER)}
    with timeouts.scaled_by(0.02):
        assert run(plan, sites, events.append).failures == ()
    found = (event for event in events if isinstance(event, StepFinished))
    return {event.step: event for event in found if event.state == "changed"}


def rerun_until(world: World, plan: Plan, step: str) -> None:
    """Run the plan, and kill the run just before this step changes anything."""
    stop = threading.Event()
    with pytest.raises(Killed):
        go(plan, world, FailpointCallback(Killer((step, "journal"), stop)), stop)


def announced(found: dict[str, StepFinished]) -> set[str]:
    """Return the steps that are reported to restart something."""
    return {step for step, event in found.items() if event.impact != "none" and event.change == "change"}
