"""After a run is killed at any change of any step, one more run gives the same result as a clean run."""

from __future__ import annotations

import dataclasses
import graphlib
import itertools
import json
import random
import re
import threading
from collections.abc import Callable, Iterator, Sequence

import pytest

from kubeboot.components.other_software import scope as reset_scope
from kubeboot.engine import journal, plan
from kubeboot.engine import undo as engine_undo
from kubeboot.engine.execute import RunContext, execute_step
from kubeboot.engine.failpoints import FailpointCallback, LeavePartialState
from kubeboot.engine.step import Step, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.plans import leave
from kubeboot.steps.waits import Await
from tests.fakes.caches import cached_by_identity
from tests.fakes.commands import (
    ETCD,
    FURTHER,
    INIT,
    JOIN,
    TOKEN,
    Command,
    a_machine,
    after,
    go,
    quiet,
    reset_of,
    reset_plan,
)
from tests.fakes.deaths import Place, Recorder
from tests.fakes.pictures import bare, differing, essence
from tests.fakes.world import State, World
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

START = re.compile(rb'^\{"at": "[^"]*", "run": "[^"]*"\}\n', re.MULTILINE)


@pytest.fixture(autouse=True)
def _equal_journals_are_parsed_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Cache by content: most of a thousand journals differ only in the start times of their runs."""
    undos, written = journal._undos, journal._written
    monkeypatch.setattr(journal, "_undos", lambda data, kind: undos(START.sub(b"", data), kind))
    monkeypatch.setattr(journal, "_written", lambda data: written(START.sub(b"", data)))


@pytest.fixture
def _equal_entries_are_decoded_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """The journals of one run differ only in their last lines. tests/fakes/caches.py shares equal entries."""
    monkeypatch.setattr(journal, "_is_well_formed", cached_by_identity(journal._is_well_formed))
    monkeypatch.setattr(engine_undo, "decode", cached_by_identity(engine_undo.decode))


def ready(
    command: Command, world: World, values: Values, order: random.Random | None = None
) -> Iterator[Step]:
    """Yield the steps in an order in which no step waits for a later one."""
    steps = {plan.step_key(step): step for step in command.steps.steps}
    sorter = graphlib.TopologicalSorter(plan.predecessors(command.steps))
    sorter.prepare()
    waiting: list[Step] = []
    while sorter.is_active():
        waiting += [steps[n] for n in sorter.get_ready()]
        if order:
            waiting.sort(key=plan.step_key)
            order.shuffle(waiting)
        step = next(
            s
            for s in waiting
            if not isinstance(s, Await) or not s.condition.unmet_reason(see(world, s), values)
        )
        waiting.remove(step)
        yield step
        sorter.done(plan.step_key(step))


def see(world: World, step: Step) -> View:
    return world.target(step.on).view


def step_by_step(command: Command) -> int:
    """Kill each step at each failpoint, rerun it on a copy of the resulting state, and count the cases.

    Successive failpoints that leave the same state share one rerun.
    """
    world, spare, count = command.make(), command.make(), 0
    vals, context = Values(), RunContext(Values(), quiet, threading.Event())
    book = journal.Journal(world.host)
    book.begin(command.name)
    for step in ready(command, world, vals):
        left: list[tuple[str, State]] = []

        def reach(
            name: str, operation: str, leave: LeavePartialState, left: list[tuple[str, State]] = left
        ) -> None:
            clean = world.save()
            leave()
            world.sound()
            left.append((operation, world.save()))
            world.restore(clean)

        watched = dataclasses.replace(context, values=vals, failpoints=FailpointCallback(reach))
        execute_step(step, world.target(step.on), book, watched)
        count += len(left)
        if not left:
            continue
        made, undone = essence(world), set(undoing(world))
        for state, same in itertools.groupby(left, key=lambda each: each[1]):
            spare.restore(state)
            again = journal.Journal(spare.host)
            again.begin(command.name)
            execute_step(step, spare.target(step.on), again, dataclasses.replace(context, values=vals))
            where = f"{command.name} killed at {step.id}:{', '.join(operation for operation, _ in same)}"
            assert differing(made, essence(spare)) == {}, where
            assert set(undoing(spare)) >= undone, where
    return count


def undoing(world: World) -> list[Undo]:
    return [undo for _, undo in journal.read_undos(world.host)]


def converges(command: Command, place: Place) -> None:
    """Assert that a run that is killed at this failpoint can be either reset or resumed.

    An immediate reset leaves nothing. Alternatively, a rerun gives the result of a clean run, another rerun
    changes nothing, and a reset then leaves nothing.
    """
    world = command.killed(place)
    left = world.save()
    taken_back(command, world, place)
    world.restore(left)
    assert go(command.steps, world).failures == (), place
    assert differing(command.made, essence(world)) == {}, place
    assert go(command.steps, world).changed == 0, place
    taken_back(command, world, place)


def taken_back(command: Command, world: World, place: Place) -> None:
    assert go(reset_plan(world), world).failures == (), place
    assert differing(command.before, bare(world)) == {}, place


def reset_again(command: Command, place: Place) -> None:
    """Assert that a reset that is killed at this failpoint and run again leaves nothing."""
    world = reset_of(command).killed(place)
    assert go(reset_plan(world), world).failures == (), place
    assert differing(command.before, bare(world)) == {}, place
    assert reset_plan(world).steps == (), place


def sampled(places: Sequence[Place]) -> Sequence[Place]:
    """Return a sample of six failpoints. With --chaos, another test covers all of them."""
    return random.Random(1).sample(sorted(places), 6)  # noqa: S311 - no secret


COMMANDS = (INIT, JOIN, ETCD, FURTHER)
by_name = pytest.mark.parametrize("command", COMMANDS, ids=lambda c: c.name)


@pytest.mark.usefixtures("_equal_entries_are_decoded_once")
@by_name
def test_each_step_killed_at_each_failpoint_is_completed_by_one_more_run(command: Command) -> None:
    assert step_by_step(command) > 200
    assert step_by_step(reset_of(command)) > 200


def in_random_order(command: Command, seed: int) -> World:
    world, context = command.make(), RunContext(Values(), quiet, threading.Event())
    book = journal.Journal(world.host)
    book.begin(command.name)
    for step in ready(command, world, context.values, random.Random(seed)):  # noqa: S311 - no secret
        execute_step(step, world.target(step.on), book, context)
    return world


@by_name
@pytest.mark.parametrize("seed", [0, long(1), long(2)])
def test_any_order_of_the_graph_has_the_same_result_and_can_be_reset(command: Command, seed: int) -> None:
    world = in_random_order(command, seed)
    assert differing(command.made, essence(world)) == {}
    assert go(reset_plan(world), world).failures == ()
    assert differing(command.before, bare(world)) == {}


@pytest.mark.parametrize("command", [INIT, *map(long, COMMANDS[1:])], ids=lambda c: c.name)
def test_a_run_killed_anywhere_can_be_reset_or_run_again(command: Command) -> None:
    for place in sampled(command.clean[1]):
        converges(command, place)


@by_name
def test_a_reset_killed_anywhere_and_run_again_leaves_nothing(command: Command) -> None:
    for place in sampled(reset_of(command).clean[1]):
        reset_again(command, place)


@pytest.mark.chaos
@by_name
def test_everything_everywhere(command: Command, tally: Callable[[int, int], None]) -> None:
    places, ends_of = command.clean[1], reset_of(command).clean[1]
    for place in places:
        converges(command, place)
    for place in ends_of:
        reset_again(command, place)
    tally(len(places) + len(ends_of), len(places) + len(ends_of))


def test_every_change_has_a_failpoint_before_and_after_it() -> None:
    world, recorder = a_machine(), Recorder()
    go(INIT.steps, world, FailpointCallback(recorder))
    ours = (
        change for change in world.host.changes if not change.subject.startswith("/var/lib/kubeboot/journal")
    )
    kept = sum(
        change.subject.startswith((journal.SAVED_FILES_DIR, journal.STATE_DIR))
        for change in world.host.changes
    )
    befores = sum(operation.startswith("before-") for _, operation in recorder.places)
    afters = sum(operation.startswith("after-") for _, operation in recorder.places)
    assert befores == afters
    assert 0 < len(list(ours)) + len(world.api.changes) - befores <= kept


def test_a_reset_killed_while_removing_its_state_is_finished_by_the_next_one() -> None:
    world = a_machine()
    world.host.write(f"{journal.STATE_DIR}/before/0", b"")
    world.host.write(journal.LOCK, b"")
    assert leave.plan_reset("cp-1", reset_scope.read(world.host)).steps == ()
    assert go(reset_plan(world), world).failures == ()
    assert differing(INIT.before, bare(world)) == {}


@by_name
@pytest.mark.parametrize("state", ["failed", "deactivating"])
def test_reset_leaves_every_removed_service_inactive(command: Command, state: str) -> None:
    world = after(command)()
    systemd = world.host.systemd
    names = re.findall(r"(?m)^/etc/systemd/system/([^/\n]+\.service)$", "\n".join(world.host.files))
    assert len(names) > 2
    for name in names:
        systemd.units[name] = dataclasses.replace(systemd.show(name), active=state, pid=0)
    assert go(reset_plan(world), world).failures == ()
    assert {name: systemd.show(name).active for name in names} == dict.fromkeys(names, "inactive")


def test_no_secret_is_in_the_journal_or_in_a_config_map() -> None:
    world = INIT.clean[0]
    token = TOKEN.reveal()
    keys = [f.data for path, f in world.host.files.items() if path.endswith(".key")]
    assert len(keys) > 5
    bodies = [b"".join(key.splitlines()[1:-1]) for key in keys]
    home = [f.data for path, f in world.host.files.items() if path.startswith(journal.STATE_DIR)]
    maps = [json.dumps(o).encode() for o in world.api.objects.values() if o["kind"] == "ConfigMap"]
    for text in (*home, *maps):
        assert token.secret.encode() not in text
        assert b"PRIVATE KEY" not in text
        assert not [body for body in bodies if body in text.replace(b"\n", b"")]
