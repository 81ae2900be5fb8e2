"""Runs a command during an outage of its cluster, and measures in simulated time how long it only waits."""

from __future__ import annotations

import dataclasses
import io
from collections.abc import Callable

from tests.fakes.datacentre.api_server import ApiServer
from tests.fakes.datacentre.centre import DataCentre, Result
from tests.fakes.datacentre.etcd import Etcd
from tests.fakes.datacentre.programs import Program


@dataclasses.dataclass(frozen=True)
class Outage:
    """All programs of one kind have stopped. `period` is what the manual allows for the resulting silence."""

    program: type[Program]
    manifest: str
    period: float

    def cause(self, centre: DataCentre) -> None:
        for each in centre.running(self.program):
            each.machine.remove(f"/etc/kubernetes/manifests/{self.manifest}")
        centre.wait()
        assert not centre.running(self.program)

    def is_under_repair(self, centre: DataCentre) -> bool:
        return bool(centre.running(self.program))


OUTAGES = {
    "etcd has stopped": Outage(Etcd, "etcd.yaml", 150.0),
    "the API servers refuse": Outage(ApiServer, "kube-apiserver.yaml", 15.0),
}


@dataclasses.dataclass(frozen=True)
class Wait:
    """The time and the progress lines until a command has ended, or has begun a repair."""

    result: Result
    seconds: float
    lines: tuple[str, ...]


class _Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def measure(
    centre: DataCentre,
    line: str,
    on: str = "workstation",
    is_under_repair: Callable[[DataCentre], bool] = lambda _: False,
    answers: str | None = None,
) -> Wait:
    """Run a command. The data centre raises any exception that would have been a traceback."""
    start, out, err = centre.now, io.StringIO(), io.StringIO()
    repairs: list[tuple[float, str]] = []

    def watch() -> None:
        if not repairs and is_under_repair(centre):
            repairs.append((centre.now, out.getvalue() + err.getvalue()))

    centre.watch = watch
    keyboard = io.StringIO() if answers is None else _Terminal(answers)
    result = centre.run(line, on=on, streams=(keyboard, out, err))
    end, text = repairs[0] if repairs else (centre.now, result.text)
    return Wait(result, end - start, tuple(each for each in text.splitlines() if "waiting up to" in each))
