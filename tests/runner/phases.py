"""Turn the options of `tests/run` into pytest runs: one without machines, then one with machines."""

from __future__ import annotations

import dataclasses
from pathlib import Path

from tests.runner import WORKERS, changes, journeys
from tests.runner.options import WITH_JOURNEYS, Options

MINUTES_WITHOUT_MACHINES = 10
_WORKERS = ("-n", str(WORKERS), "--dist", "worksteal")
_WITHOUT_MACHINES = {
    "fast": "not slow and not long",
    "default": "not long",
    "core": "(long or not long) and not hours",
    "all": "long or not long",
    "chaos": "chaos",
}
_WITH_MACHINES = {
    "default": "cluster",
    "core": "cluster",
    "all": "cluster",
    "chaos": "cluster and chaos",
    "vm": "vm",
    "upstream": "upstream",
}
_SUITE_OPTIONS = {"chaos": ("--chaos", "-s"), "upstream": ("-s",)}


@dataclasses.dataclass(frozen=True)
class Phase:
    """One run of pytest."""

    has_machines: bool
    paths: tuple[str, ...]
    options: tuple[str, ...]

    @property
    def title(self) -> str:
        return "real clusters" if self.has_machines else "tests without machines"

    @property
    def command(self) -> tuple[str, ...]:
        return ("pytest", *self.paths, *self.options)


def plan(options: Options) -> list[Phase]:
    phases = []
    if options.suite in _WITHOUT_MACHINES and (not options.shard or options.shard[0] == 1):
        phases.append(_without_machines(options))
    if options.suite in _WITH_MACHINES:
        phases.append(_with_machines(options))
    return [phase for phase in phases if phase.paths]


def _without_machines(options: Options) -> Phase:
    paths = [path for path in options.paths or ("tests",) if not _is_within(path, journeys.DIRECTORY)]
    is_serial = options.suite == "chaos" or all(".py" in path for path in paths)
    own = (f"--ignore={journeys.DIRECTORY}", *(() if is_serial else _WORKERS))
    return Phase(False, tuple(paths), (*own, *_selection(options, _WITHOUT_MACHINES)))


def _with_machines(options: Options) -> Phase:
    """A journey that is named runs even if it is long."""
    given = options.paths or ("tests",)
    paths = [path for path in given if _is_within(path, journeys.DIRECTORY) and path != journeys.DIRECTORY]
    if any(_is_within(journeys.DIRECTORY, path) for path in given):
        paths += _journeys(options) if options.suite in WITH_JOURNEYS else [journeys.DIRECTORY]
    parallel = ("-n", str(options.labs), "--dist", "loadfile") if options.labs > 1 else ()
    own = ("-vv", "--durations=0", "--durations-min=10", *parallel)
    return Phase(True, tuple(dict.fromkeys(paths)), (*own, *_selection(options, _WITH_MACHINES)))


def _journeys(options: Options) -> list[str]:
    selected = journeys.load()
    if options.changed is not None:
        selected = changes.covering(changes.since(options.changed), selected)
    elif options.suite == "default":
        selected = [journey for journey in selected if journey.default]
    if options.suite == "core":
        selected = [journey for journey in selected if journey.core]
    if options.shard:
        number, count = options.shard
        selected = journeys.divide(selected, count, MINUTES_WITHOUT_MACHINES)[number - 1]
    return [journey.location for journey in selected]


def _selection(options: Options, marks: dict[str, str]) -> tuple[str, ...]:
    expression = f"({marks[options.suite]}) and ({options.marks})" if options.marks else marks[options.suite]
    keyword = ("-k", options.keyword) if options.keyword else ()
    return ("-m", expression, *keyword, *_SUITE_OPTIONS.get(options.suite, ()), *options.for_pytest)


def _is_within(path: str, directory: str) -> bool:
    return Path(path).is_relative_to(directory)
