"""Minimal steps, and helpers that run them on an in-memory machine."""

from __future__ import annotations

import dataclasses
import threading
from collections.abc import Sequence

from kubeboot.engine.events import Event, StepFinished
from kubeboot.engine.journal import Journal
from kubeboot.engine.plan import Plan
from kubeboot.engine.scheduler import HostContext, Outcome, run
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.undo import RemovePath, Undo
from kubeboot.engine.values import Key, Values
from kubeboot.kube.clients.api import NoApi
from tests.fakes.host import FakeHost

COLOUR: Key[str] = Key("colour")


class Put(Step):
    """A step that ensures that a file exists."""

    path: str = ""
    data: bytes = b"x"

    def check(self, view: View, values: Values) -> Check:
        return Ok() if view.host.read(self.path) == self.data else Drift(f"create {self.path}")

    def undo(self, view: View) -> Sequence[Undo]:
        return (RemovePath(self.path),)

    def apply(self, target: Target, values: Values) -> None:
        target.host.write(self.path, self.data)

    def read(self, view: View, key: Key[str]) -> str:
        return (view.host.read(self.path) or b"").decode()


class Says(Step):
    """A step whose check always returns `answer` and whose apply changes nothing."""

    answer: Check = Ok()

    def check(self, view: View, values: Values) -> Check:
        return self.answer

    def apply(self, target: Target, values: Values) -> None:
        pass


@dataclasses.dataclass(frozen=True)
class After:
    """A condition that is met from the third check on."""

    looks: list[int]
    deadline: float = 5.0
    sentence: str = "the third look"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        self.looks.append(1)
        return None if len(self.looks) >= 3 else f"look {len(self.looks)}"

    def explain(self, view: View) -> str:
        return "it was never looked at thrice"


def put(name: str, *after: str, **more: object) -> Put:
    return Put(
        id=name, title=f"Put {name}", on="cp-1", path=f"/etc/{name}", requires=frozenset(after), **more
    )  # type: ignore[arg-type]


def plan(*steps: Step) -> Plan:
    return Plan("test", "a test", steps, {"cp-1": "control_plane"})


def go(host: FakeHost, *steps: Step, stop: threading.Event | None = None) -> tuple[Outcome, list[Event]]:
    journal = Journal(host)
    journal.begin("test")
    events: list[Event] = []
    target = Target(host, NoApi())
    site = HostContext(target, journal)
    return run(plan(*steps), {"cp-1": site, "@cluster": site}, events.append, stop=stop), events


def states(events: list[Event]) -> dict[str, str]:
    return {e.step: e.state for e in events if isinstance(e, StepFinished)}
