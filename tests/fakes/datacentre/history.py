"""The recent changes of a cluster's objects, as the watch cache of an API server keeps them."""

from __future__ import annotations

import collections
import itertools
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from tests.fakes.datacentre.store import Entry

FRESH = 75.0
"""Seconds for which every change is kept."""
_CAPACITY = 100
"""The number of changes of each resource that are kept at any age."""


class Change(NamedTuple):
    revision: int
    time: float
    name: str
    old: Entry | None
    new: Entry | None


class History:
    def __init__(self, revision: int = 0) -> None:
        self._first = self._last = revision
        self._changes: dict[str, collections.deque[Change]] = collections.defaultdict(collections.deque)
        self._dropped: dict[str, int] = {}

    def __deepcopy__(self, memo: object) -> History:
        """No watch outlives its command, so a copy needs no past."""
        return History(self._last)

    def add(self, resource: str, change: Change) -> None:
        changes, self._last = self._changes[resource], change.revision
        changes.append(change)
        while len(changes) > _CAPACITY and changes[0].time < change.time - FRESH:
            self._dropped[resource] = changes.popleft().revision

    def oldest(self, resource: str) -> int:
        """Return the earliest revision from which a watch can continue."""
        return self._dropped.get(resource, self._first)

    def first_from(self, time: float) -> int | None:
        """Return the revision of the first change at or after this time."""
        later = (each.revision for changes in self._changes.values() for each in changes if each.time >= time)
        return min(later, default=None)

    def since(self, resource: str, revision: int) -> list[Change]:
        later = itertools.takewhile(lambda each: each.revision > revision, reversed(self._changes[resource]))
        return list(later)[::-1]
