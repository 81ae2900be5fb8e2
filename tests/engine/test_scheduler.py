"""The engine on a machine in memory: failure, waits, interruption, resume."""

from __future__ import annotations

import dataclasses
import threading
import time
from collections.abc import Sequence

import pytest

from kubeboot.base import errors, waiting
from kubeboot.cluster.machine.run_plan import run_and_report
from kubeboot.engine import dry_run, execute, journal
from kubeboot.engine.events import Event, StepFinished, StepStarted, StepWaiting
from kubeboot.engine.journal import Journal
from kubeboot.engine.plan import Plan
from kubeboot.engine.scheduler import HostContext, run
from kubeboot.engine.step import Blocked, Check, ConfiguredUnit, Drift, Later, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host import repeats
from kubeboot.host.api import CommandFailed
from kubeboot.host.model import Unit
from kubeboot.kube.clients.api import NoApi
from kubeboot.steps import files, units
from tests.fakes.engine_steps import After, Put, Says, go, plan, put, states
from tests.fakes.entries import File
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim


def test_a_second_run_changes_nothing() -> None:
    host = FakeHost()
    first, _ = go(host, put("a"), put("b", "a"))
    before = host.snapshot()
    second, events = go(host, put("a"), put("b", "a"))
    assert (first.changed, second.changed, second.ok) == (2, 0, 2)
    assert states(events) == {"a": "ok", "b": "ok"}
    assert {k for k in host.snapshot()["files"] if "kubeboot" not in k} == {
        k for k in before["files"] if "kubeboot" not in k
    }


def test_a_failure_skips_only_its_dependent_steps() -> None:
    host = FakeHost()
    bad = Says(id="bad", title="Bad", on="cp-1", answer=Blocked("no", "do yes", "KB_NO"))
    outcome, events = go(host, bad, put("follower", "bad"), put("far", "follower"), put("other"))
    assert states(events) == {"bad": "failed", "follower": "skipped", "far": "skipped", "other": "changed"}
    with pytest.raises(errors.KubebootError, match="no") as caught:
        outcome.raise_for_failure()
    assert (caught.value.reason, caught.value.step, caught.value.host) == ("KB_NO", "bad", "cp-1")


def test_a_step_that_is_only_ordered_after_a_failed_step_still_runs() -> None:
    bad = Says(id="bad", title="Bad", on="cp-1", answer=Blocked("no"))
    _, events = go(FakeHost(), bad, dataclasses.replace(put("next"), after=frozenset({"bad"})))
    assert [(e.step, e.state) for e in events if isinstance(e, StepFinished)] == [
        ("bad", "failed"),
        ("next", "changed"),
    ]


class Hangs(Says):
    """A step whose read of its machine always times out."""

    def check(self, view: View, values: Values) -> Check:
        def read() -> Check:
            raise errors.TimedOut("`stat` did not finish")

        return repeats.read(self.on, read)


def test_a_machine_that_stays_silent_gets_no_further_step() -> None:
    hangs = Hangs(id="hangs", title="Hangs", on="cp-1")
    outcome, events = go(FakeHost(), hangs, dataclasses.replace(put("next"), after=frozenset({"hangs"})))
    assert states(events) == {"hangs": "failed", "next": "skipped"} and len(outcome.failures) == 1


def test_a_dry_run_waits_for_a_silent_machine_only_once() -> None:
    hangs = Hangs(id="hangs", title="Hangs", on="cp-1")
    steps = (hangs, dataclasses.replace(put("next"), after=frozenset({"hangs"})))
    events: list[Event] = []
    assert not dry_run.preview(plan(*steps), {"cp-1": View(FakeHost(), NoApi())}, events.append)
    assert states(events) == {"hangs": "blocked", "next": "blocked"}


def test_a_step_succeeds_if_its_change_took_effect_despite_an_error() -> None:
    host = FakeHost()
    host.fail_at("/etc/a", errors.Unreachable("the answer was lost"), after=True)
    outcome, _ = go(host, put("a"))
    assert (outcome.changed, outcome.failures) == (1, ())


def test_an_error_without_effect_fails() -> None:
    host = FakeHost()
    host.fail_at("/etc/a", errors.Unreachable("gone"))
    outcome, _ = go(host, put("a"))
    assert [e.message for e in outcome.failures] == ["gone"]


def test_a_step_that_does_not_converge_is_reported() -> None:
    stubborn = Says(id="s", title="Stubborn", on="cp-1", answer=Drift("always"))
    outcome, _ = go(FakeHost(), stubborn)
    assert outcome.failures[0].reason == "KB_NOT_CONVERGED"


def test_a_check_that_returns_later_during_a_run_is_an_error() -> None:
    outcome, _ = go(FakeHost(), Says(id="s", title="S", on="cp-1", answer=Later("the API server")))
    assert outcome.failures[0].reason == "KB_NOT_READY"


def test_a_bug_is_raised_after_the_other_steps_have_finished() -> None:
    host = FakeHost()
    host.fail_at("/etc/a", ZeroDivisionError("a bug"))
    with pytest.raises(ZeroDivisionError):
        go(host, put("a"), put("b"))
    assert host.stat("/etc/b") is not None


def test_a_run_terminates_if_its_event_handler_raises() -> None:
    """Otherwise the run would wait forever for the step whose start event could not be delivered."""
    host = FakeHost()
    site = HostContext(Target(host, NoApi()), Journal(host))

    def deaf(event: Event) -> None:
        if isinstance(event, StepStarted):
            raise ZeroDivisionError("a bug")

    raised: list[BaseException] = []

    def go_deaf() -> None:
        try:
            run(plan(put("a"), put("b")), {"cp-1": site}, deaf)
        except ZeroDivisionError as error:
            raised.append(error)

    running = threading.Thread(target=go_deaf, daemon=True)
    running.start()
    running.join(30)
    assert [str(error) for error in raised] == ["a bug"]


def test_settling_reports_what_it_sees_and_waits() -> None:
    looks: list[int] = []
    step = dataclasses.replace(put("a"), settle=After(looks))
    outcome, events = go(FakeHost(), step)
    assert outcome.changed == 1
    assert [e.last for e in events if isinstance(e, StepWaiting)] == ["look 1", "look 2"]


@dataclasses.dataclass(frozen=True)
class Laborious(After):
    """A condition that uses 20 ms of CPU time for each poll."""

    def unmet_reason(self, view: View, values: Values) -> str | None:
        end = time.thread_time() + 0.02
        while time.thread_time() < end:
            pass
        return super().unmet_reason(view, values)


def test_a_wait_limits_the_cpu_share_of_its_polling() -> None:
    looks: list[int] = []
    began = time.monotonic()
    go(FakeHost(), dataclasses.replace(put("a"), settle=Laborious(looks)))
    waits = len(looks) - 1
    assert time.monotonic() - began >= waits * 0.02 / waiting.MAX_CPU_SHARE > waits * waiting.INTERVAL


def test_a_timeout_reports_the_last_observation_and_the_explanation() -> None:
    step = dataclasses.replace(put("a"), settle=After([], deadline=0.0))
    outcome, _ = go(FakeHost(), step)
    error = outcome.failures[0]
    assert isinstance(error, errors.TimedOut)
    assert "look 1" in error.message and error.output == "it was never looked at thrice"


class Restorable(Put):
    """A step whose undo restores a file that already existed."""

    def undo(self, view: View) -> Sequence[Undo]:
        return files.undo_path(view, self.path)


@dataclasses.dataclass(frozen=True)
class Never(After):
    """A condition that is never met."""

    def unmet_reason(self, view: View, values: Values) -> str | None:
        return "nothing"


@dataclasses.dataclass(frozen=True)
class Crashes(Never):
    """The process crash-loops with the new configuration, and works after a delay with the previous one."""

    def unmet_reason(self, view: View, values: Values) -> str | None:
        self.looks.append(1)
        return None if view.host.read("/etc/a") == b"old" and len(self.looks) % 5 == 0 else "it is starting"

    def give_up(self, view: View) -> errors.KubebootError | None:
        return errors.KubebootError("it crashes repeatedly")


def test_crashes_of_the_new_configuration_do_not_count_against_the_restored_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(execute, "FAILURE_CHECK_INTERVAL", 0.0)
    host = FakeHost()
    host.systemd.units["a.service"] = Unit("a.service", loaded=True, active="active")
    host.files["/etc/a"] = File(b"old")
    change = Restorable(id="a", title="A", on="cp-1", path="/etc/a", configures=ConfiguredUnit("a.service"))
    works = dataclasses.replace(put("b", "a"), settle=Crashes([], 60.0), rollback_on_failure=True)
    outcome, _ = go(host, change, works)
    (error,) = outcome.failures
    assert error.message == "it crashes repeatedly; the previous configuration was restored, and works"
    assert host.files["/etc/a"].data == b"old"


@pytest.mark.parametrize(("state", "content"), [("active", b"old"), ("inactive", b"x")])
def test_a_rollback_depends_on_a_units_state_before_any_step_stopped_it(state: str, content: bytes) -> None:
    host = FakeHost()
    host.systemd.units["a.service"] = Unit("a.service", loaded=True, active=state, enabled=True)
    host.files["/etc/a"] = File(b"old")
    stop = units.EnsureDisabled(id="stop", title="", on="cp-1", unit="a.service")
    change = files.EnsureFile(
        id="a",
        title="",
        on="cp-1",
        after=frozenset({"stop"}),
        path="/etc/a",
        data=b"x",
        configures=ConfiguredUnit("a.service"),
    )
    host.fail_at("/etc/b")
    go(host, stop, change, put("b", "a", rollback_on_failure=True))
    assert (host.read("/etc/a"), host.unit("a.service").active) == (content, state)


def test_a_wait_is_abandoned_soon_after_a_concurrent_step_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    """An image that does not fit on the disk is reported at once, not after the wait for its container."""
    monkeypatch.setattr(execute, "GRACE", 0.2)
    host = FakeHost()
    host.fail_at("/etc/b", CommandFailed("no space left on device"))
    waiting = dataclasses.replace(put("a"), settle=Never([], deadline=300.0))
    began = time.monotonic()
    outcome, _ = go(host, waiting, put("b"))
    assert time.monotonic() - began < 30
    assert [error.step for error in outcome.failures] == ["b", "a"]
    full, given_up = (error.message for error in outcome.failures)
    assert "no space left" in full and given_up.startswith("waited ")


def test_stopping_finishes_running_steps_and_skips_the_rest() -> None:
    stop = threading.Event()
    host = FakeHost()

    class Stopper(Put):
        def apply(self, target: Target, values: Values) -> None:
            super().apply(target, values)
            stop.set()

    first = Stopper(id="a", title="A", on="cp-1", path="/etc/a")
    outcome, events = go(host, first, put("b", "a"), stop=stop)
    assert states(events) == {"a": "changed", "b": "skipped"}
    with pytest.raises(errors.Interrupted):
        outcome.raise_for_failure()


class Meets(Put):
    """A step during which another run tries to acquire the lock."""

    def apply(self, target: Target, values: Values) -> None:
        with (
            pytest.raises(errors.Occupied, match=r"pid \d+ since .*: kubeboot init, at step one"),
            target.host.lock(journal.LOCK, "bob"),
        ):
            pytest.fail("two hold the lock")
        super().apply(target, values)


def test_a_second_run_is_shown_the_current_step_of_the_lock_holder() -> None:
    plan = Plan("init", "", (Meets(id="one", title="One", on="cp-1", path="/etc/one"),), {"cp-1": "worker"})
    assert run_and_report(plan, FakeHost(), NoApi(), lambda event: None).changed == 1
