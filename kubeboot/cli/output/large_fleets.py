"""Selects and merges the events of a run on many machines, so that its output does not grow with them."""

from __future__ import annotations

import collections
import dataclasses
import re
from collections.abc import Hashable, Iterator, Sequence

from kubeboot.base import printable
from kubeboot.cli.output import brief, long_lists, text
from kubeboot.engine.events import (
    DownloadProgress,
    Event,
    HostFinished,
    HostStage,
    Notice,
    RunStarted,
    StepFinished,
    UndoneProtection,
)

_Message = HostFinished | Notice
_UNDO_NUMBER = re.compile(r"(?<=^undo/)\d+-")
"""Its place in the journal, which differs between machines because steps run in parallel."""


def is_large(event: RunStarted) -> bool:
    return len(event.hosts) > long_lists.MANY


class Repeats:
    """Holds back the messages and results that many machines share, to print each kind once.

    The first few failures and notices of each kind are printed at once, so the rest tells nothing new.
    """

    def __init__(self) -> None:
        self._counts: collections.Counter[Hashable] = collections.Counter()
        self._held: dict[Hashable, list[_Message]] = {}

    def admit(self, event: Event) -> bool:
        """Return whether the event is printed now."""
        if isinstance(event, StepFinished) and event.state == "failed":  # The machine's result follows.
            return self._is_among_first(event.step)
        if not isinstance(event, _Message) or isinstance(event, DownloadProgress | UndoneProtection):
            return True
        if ", " in event.host:  # a warning that machines already share
            return True
        kind = _kind_of(event)
        is_urgent = isinstance(event, Notice) or event.state in ("failed", "unreachable")
        if is_urgent and self._is_among_first(kind):
            return True
        self._held.setdefault(kind, []).append(event)
        return False

    def take(self) -> list[_Message]:
        """Return one event for each kind that has been held back."""
        held, self._held = self._held, {}
        return [_merged(events) for events in held.values()]

    def _is_among_first(self, kind: Hashable) -> bool:
        self._counts[kind] += 1
        return self._counts[kind] <= long_lists.FEW


def _kind_of(event: _Message) -> Hashable:
    if isinstance(event, Notice):
        return event.level, bool(event.host), long_lists.outline(event.message, [event.host])
    return event.state, event.reason, long_lists.outline(f"{event.message} {event.hint}", [event.host])


def _merged(events: Sequence[_Message]) -> _Message:
    first, others = events[0], events[1:]
    if not others:
        return first
    if not first.host:
        return dataclasses.replace(first, message=first.message + f" (and {len(others)} similar messages)")
    hosts, message = _names(each.host for each in events), first.message
    if any(each.message != message for each in others):
        message = printable.edited(message, lambda words: f"as on {first.host}: {words}")
    if isinstance(first, Notice):
        return Notice(first.level, message, hosts)
    return HostFinished(hosts, first.state, message=message, hint=first.hint)


def _names(hosts: Iterator[str]) -> str:
    return long_lists.summarize(text.format_hosts(hosts))


class StageCounter:
    """Reports each stage when the first machine enters it, and then from time to time."""

    def __init__(self, total: int) -> None:
        self._total = total
        self._stages: dict[str, tuple[set[str], brief.Schedule]] = {}

    def count(self, event: HostStage, now: float) -> HostStage | None:
        """Return the event with the number of machines that have come this far, if a line is due."""
        entered, schedule = self._stages.get(event.stage) or (set[str](), brief.Schedule(now))
        if event.host in entered:  # a later part of the run has the same stage
            entered, schedule = set(), brief.Schedule(now)
        entered.add(event.host)
        self._stages[event.stage] = entered, schedule
        if not schedule.take(now):
            return None
        count = f" ({len(entered)} of {self._total} machines so far)" if len(entered) > 1 else ""
        return HostStage(event.host, event.stage + count)


def plan_sections(steps: Sequence[StepFinished]) -> Iterator[tuple[str, list[StepFinished]]]:
    """Yield a heading with machines, and the planned steps that exactly those machines share."""

    def kind_of(step: StepFinished) -> Hashable:
        words = f"{_UNDO_NUMBER.sub('', step.step)} {step.summary or step.title} {step.outage} {step.hint}"
        return step.state, step.change, step.impact, long_lists.pattern(words, [step.host])

    shared = long_lists.group(steps, kind_of)
    for section in long_lists.group(shared, lambda alike: frozenset(step.host for step in alike)):
        example = section[0][0].host
        heading = _names(step.host for step in section[0])
        is_same = all(
            len({(s.summary or s.title, s.outage, s.hint) for s in alike}) == 1 for alike in section
        )
        own = [step for alike in section for step in alike if step.host == example]
        yield heading if is_same else f"{heading}, as on {text.host_label(example)}", own
