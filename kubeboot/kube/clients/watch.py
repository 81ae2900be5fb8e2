"""A local copy of all objects of one kind, which is listed once and then kept current by short watches."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Generic, TypeVar

from kubeboot.base import timeouts, waiting
from kubeboot.kube.clients.api import AnswerTooLarge, Changes, Collection, Object, WatchableApi

T = TypeVar("T")

_FEW = 50
"""A server sends earlier events first and at once, so the end of a watch cannot have cut off so few."""
_QUICK_LIST = 2.0
"""A list that has taken more seconds than this is already out of date."""


@dataclasses.dataclass(frozen=True)
class Update(Generic[T]):
    """What `Mirror.fetch` has received. `is_current`: nothing has happened that it does not contain."""

    changes: Changes[tuple[str, T | None]]
    is_whole: bool
    is_current: bool


class Mirror(Generic[T]):
    """`keep` returns an object's key and what is needed of it. `notify` gets each old and new value."""

    def __init__(
        self,
        api: WatchableApi,
        collection: Collection,
        keep: Callable[[Object], tuple[str, T | None]],
        notify: Callable[[T | None, T | None], None] = lambda old, new: None,
    ) -> None:
        self._api, self._collection, self._keep, self._notify = api, collection, keep, notify
        self._version: str | None = None
        self.items: dict[str, T] = {}

    @property
    def is_listed(self) -> bool:
        return self._version is not None

    def fetch(self, revision: str = "") -> Update[T]:
        """Read what has changed, and leave the items as they are. `revision` is etcd's latest one.

        A watch is as silent if its cache lags as if nothing happens, so the cache must first prove that it
        has the revision. A list needs no such proof.
        """
        if self._version is not None:
            if revision and not _has_reached(self._version, revision):
                self._api.require_cached(self._collection, revision)
            try:
                changes = self._api.watch(self._collection, self._version, self._read_event)
            except AnswerTooLarge:  # So much has changed that a list, which has pages, is the better way.
                changes = None
            if changes is not None:
                is_current = len(changes.items) < _FEW or _has_reached(changes.version, revision)
                return Update(changes, is_whole=False, is_current=is_current)
        limit = waiting.Deadline(timeouts.extended(_QUICK_LIST), is_exact=True)
        listed = self._api.list_versioned(self._collection, self._keep)
        return Update(listed, is_whole=True, is_current=limit.remaining > 0)

    def _read_event(self, obj: Object, is_deleted: bool) -> tuple[str, T | None]:
        key, value = self._keep(obj)
        return key, None if is_deleted else value

    def apply(self, update: Update[T]) -> None:
        """Change the items."""
        changes = update.changes.items
        gone = self.items.keys() - {key for key, _ in changes} if update.is_whole else ()
        for key, new in (*((key, None) for key in gone), *changes):
            old = self.items.pop(key, None) if new is None else self.items.get(key)
            if new is not None:
                self.items[key] = new
            if new != old:
                self._notify(old, new)
        self._version = update.changes.version


def _has_reached(version: str, revision: str) -> bool:
    return version.isdigit() and revision.isdigit() and int(version) >= int(revision)
