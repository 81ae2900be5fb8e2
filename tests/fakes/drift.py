"""The results of a dry run and of a real run on an in-memory machine that has drifted."""

from __future__ import annotations

from kubeboot.engine import journal
from kubeboot.engine.dry_run import preview
from kubeboot.engine.events import Event, StepFinished
from kubeboot.engine.plan import Plan
from kubeboot.engine.scheduler import HostContext, run
from kubeboot.engine.step import CLUSTER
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
    assert run(plan, sites, events.append, timeout_scale=0.02).failures == ()
    found = (event for event in events if isinstance(event, StepFinished))
    return {event.step: event for event in found if event.state == "changed"}


def announced(found: dict[str, StepFinished]) -> set[str]:
    """Return the steps that are reported to restart something."""
    return {step for step, event in found.items() if event.impact != "none" and event.change == "change"}
