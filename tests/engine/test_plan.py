"""Plans in the engine: values from producer to consumer, semaphores, step references and previews."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.base import errors
from kubeboot.engine.dry_run import preview
from kubeboot.engine.events import Event
from kubeboot.engine.plan import predecessors, remaining_seconds
from kubeboot.engine.step import Check, Later, Ok, Semaphore, Step, Target, View
from kubeboot.engine.values import Secret, Values
from kubeboot.kube.clients.api import NoApi
from tests.fakes.engine_steps import COLOUR, Put, Says, go, plan, put, states
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim


def test_values_flow_from_producer_to_consumer() -> None:
    seen: list[str | None] = []

    class Taker(Step):
        def check(self, view: View, values: Values) -> Check:
            seen.append(values.get(COLOUR))
            return Ok()

    giver = dataclasses.replace(put("a"), produces=frozenset({COLOUR}))
    go(FakeHost(), Taker(id="t", title="T", on="cp-1", consumes=frozenset({COLOUR})), giver)
    assert seen == ["x"]


@pytest.mark.parametrize("room", [1, 3])
def test_concurrent_steps_never_exceed_their_semaphores_limit(room: int) -> None:
    inside: list[str] = []
    most: list[int] = []

    class Alone(Put):
        def apply(self, target: Target, values: Values) -> None:
            inside.append(self.id)
            most.append(len(inside))
            super().apply(target, values)
            inside.remove(self.id)

    slot = frozenset({Semaphore("host", "disk", room)})
    go(
        FakeHost(),
        *(Alone(id=f"s{n}", title="", on="cp-1", path=f"/etc/s{n}", semaphores=slot) for n in range(9)),
    )
    assert len(most) == 9 and max(most) <= room


def test_a_preview_changes_nothing_and_distinguishes_later_from_drift() -> None:
    host = FakeHost()
    before = host.snapshot()
    events: list[Event] = []
    view = View(host, NoApi())
    later = Says(id="z", title="Z", on="cp-1", answer=Later("the API server"))
    same = preview(plan(put("b", "a"), put("a"), later), {"cp-1": view}, events.append)
    assert not same
    assert host.snapshot() == before and host.changes == []
    assert states(events) == {"a": "drift", "b": "drift", "z": "later"}


def test_a_preview_after_a_run_reports_no_changes() -> None:
    host = FakeHost()
    go(host, put("a"), put("b"))
    assert preview(plan(put("a"), put("b")), {"cp-1": View(host, NoApi())}, lambda event: None)


def test_a_reference_to_an_unknown_step_is_rejected_but_one_to_a_skipped_step_is_not() -> None:
    with pytest.raises(ValueError, match="'nobody'"):
        predecessors(plan(put("a", "nobody")))
    assert predecessors(plan(put("a", "b"), put("b")).without(["b"])) == {("cp-1", "a"): frozenset()}


def test_references_resolve_prefixes_roles_and_the_cluster() -> None:
    steps = (
        put("pki/ca"),
        put("pki/leaf"),
        put("x", "pki/"),
        put("y", "control_plane:x", "cp-1:pki/ca"),
        Says(id="obj", title="", on="@cluster", requires=frozenset({"x"})),
        put("last", "@cluster:obj", "obj"),
    )
    found = predecessors(plan(*steps))
    assert found["cp-1", "x"] == {("cp-1", "pki/ca"), ("cp-1", "pki/leaf")}
    assert found["cp-1", "y"] == {("cp-1", "x"), ("cp-1", "pki/ca")}
    assert found["@cluster", "obj"] == {("cp-1", "x")}
    assert found["cp-1", "last"] == {("@cluster", "obj")}


def test_two_steps_with_one_id_are_a_bug() -> None:
    with pytest.raises(ValueError, match="two steps"):
        predecessors(plan(put("a"), put("a")))


def test_the_longest_remaining_path_includes_dependent_steps() -> None:
    steps = plan(put("a", cost=1.0), put("b", "a", cost=5.0), put("c", cost=2.0))
    assert remaining_seconds(steps) == {
        ("cp-1", "a"): 6.0,
        ("cp-1", "b"): 5.0,
        ("cp-1", "c"): 2.0,
    }


def test_secrets_are_masked_when_printed() -> None:
    secret = Secret(b"hush")
    assert (repr(secret), str(secret), f"{secret}") == ("***", "***", "***")
    assert secret.reveal() == b"hush"
    assert secret == Secret(b"hush") and secret != Secret(b"other") and secret != b"hush"


def test_skipping_an_unknown_step_is_rejected_in_strict_mode_unless_other_plans_may_have_it() -> None:
    whole = plan(put("etcd/manifest"), put("pki/ca"))
    with pytest.raises(errors.UsageProblem, match="there is no step `etcd/manifst` to skip") as caught:
        whole.without(["etcd/manifst"], strict=True)
    assert caught.value.hint == "did you mean `etcd/manifest`?"
    assert whole.without(["etcd/manifst"]) == whole
    assert not whole.without(["etcd", "pki/ca", "dns/answers", "pki/etcd-ca"], strict=True).steps


def test_a_plan_with_a_step_on_an_unknown_machine_is_rejected_before_any_step() -> None:
    host, events = FakeHost(), list[Event]()
    steps = (put("a"), Says(id="b", title="B", on="cp1", requires=frozenset({"a/"})))
    with pytest.raises(ValueError, match="on other machines: cp1:b"):
        go(host, *steps)
    with pytest.raises(ValueError, match="on other machines: cp1:b"):
        preview(plan(*steps), {"cp-1": View(host, NoApi())}, events.append)
    assert (host.read(put("a").path), events) == (None, [])
