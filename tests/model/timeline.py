"""Lets a test act and observe in the virtual time of a command, whatever the command prints."""

from __future__ import annotations

import contextlib
import dataclasses
import math
from collections.abc import Callable
from typing import Any

from tests.fakes.datacentre import boundary
from tests.fakes.datacentre.api_server import ApiServer
from tests.fakes.datacentre.centre import DataCentre, Disruption
from tests.fakes.datacentre.clusters import Cluster
from tests.fakes.datacentre.threads import Threads


@dataclasses.dataclass
class _Event:
    condition: Callable[[], object]
    delay: float
    action: Callable[[], object]
    due: float = math.inf


class Timeline:
    """Use it as `with timeline.running(): cluster.run(...)`."""

    def __init__(self, cluster: Cluster) -> None:
        self._centre, self._events = cluster.centre, list[_Event]()
        self.disruptions: list[tuple[float, Disruption]] = []
        """The reboots, and the evictions of applications, with their times."""
        self.observe: Callable[[], object] = lambda: None
        """Is called whenever an application may have changed."""
        self.before: Callable[[Disruption], object] = lambda _: None
        """Is called immediately before each of these disruptions takes effect."""

    def when(self, condition: Callable[[], object], action: Callable[[], object], delay: float = 0) -> None:
        """Act once, this long after the condition has first held. Like a user, it waits for the API."""
        self._events.append(_Event(condition, delay, action))

    def after(self, disruptions: int, action: Callable[[], object], delay: float = 0) -> None:
        self.when(lambda: len(self.disruptions) >= disruptions, action, delay)

    def times(self, op: str, subject: str = "") -> list[float]:
        return [time for time, each in self.disruptions if each.op == op and subject in each.subject]

    def running(self) -> contextlib.AbstractContextManager[None]:
        tick, disrupt, count = DataCentre._tick, DataCentre.disrupt, DataCentre.count_replicas

        def on_tick(centre: DataCentre, now: float) -> None:
            has_advanced = now > centre.now
            tick(centre, now)
            if Threads.active and has_advanced:
                centre.settle()
                self._act()
                self.observe()

        def on_disruption(centre: DataCentre, *fields: Any) -> None:
            each = Disruption(*fields)
            if each.op == "reboot" or (each.op == "evict" and each.subject.startswith("default/")):
                self.before(each)
                self.disruptions.append((centre.now, each))
            disrupt(centre, *fields)

        def on_count(centre: DataCentre) -> None:
            count(centre)
            if Threads.active:
                self.observe()

        return boundary.replacing(
            (DataCentre, "_tick", on_tick),
            (DataCentre, "disrupt", on_disruption),
            (DataCentre, "count_replicas", on_count),
        )

    def _act(self) -> None:
        centre = self._centre
        for event in tuple(self._events):
            if event.due == math.inf and event.condition():
                event.due = centre.now + event.delay
            if event.due <= centre.now and any(each.is_ready() for each in centre.running(ApiServer)):
                self._events.remove(event)
                event.action()
                centre.invalidate()
                centre.settle()
