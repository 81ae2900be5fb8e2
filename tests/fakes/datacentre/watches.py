"""Lists and watches, as in k8s.io/apiserver/pkg/storage/cacher."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from tests.fakes.api import has_field
from tests.fakes.datacentre import pods, threads
from tests.fakes.datacentre.history import Change
from tests.fakes.datacentre.store import Entry, Store

if TYPE_CHECKING:
    from tests.fakes.datacentre.api_server import ApiServer

_CHUNK = 32_749
_BEFORE_THE_END = 2
"""The last bookmark is due this many seconds before a watch ends, so a shorter watch gets none."""
_BLOCK_TIMEOUT = 3.0


def lags_since(server: ApiServer) -> float | None:
    """Return the time since which etcd's events have not reached the cache. `faults` replaces this."""
    return None


def cached_revision(server: ApiServer, store: Store) -> int:
    since = lags_since(server)
    missed = None if since is None else store.history.first_from(since)
    return store.revision if missed is None else missed - 1


def reaches(server: ApiServer, store: Store, revision: int) -> bool:
    """Wait for the cache, as a list does."""
    if cached_revision(server, store) < revision:
        threads.Threads.active.note_progress()
        threads.sleep(_BLOCK_TIMEOUT)
    return cached_revision(server, store) >= revision


def cached_table(server: ApiServer, store: Store, resource: str) -> dict[str, Entry]:
    table = dict(store.tables[resource])
    for change in reversed(store.history.since(resource, cached_revision(server, store))):
        table.pop(change.name, None)
        table |= {change.name: change.old} if change.old else {}
    return table


class Selection:
    """The objects of one resource that a request asks for."""

    def __init__(self, resource: str, prefix: str, query: Mapping[str, str]) -> None:
        self.resource, self.prefix, self.query = resource, prefix, query
        self._fields = [each for each in query.get("fieldSelector", "").split(",") if each]
        self._labels = query.get("labelSelector") and pods.parse_selector(query["labelSelector"])

    def has(self, entry: Entry | None) -> bool:
        return (
            entry is not None
            and (not self._labels or pods.selects(self._labels, pods.labels_of(entry.obj)))
            and all(has_field(entry.obj, each.replace("!=", "=")) != ("!=" in each) for each in self._fields)
        )

    def page(self, table: Mapping[str, Entry], latest: int, decrypted: Callable[[Entry], Entry]) -> bytes:
        """Return the response to a list. All its pages have the revision of the first."""
        revision, _, last = (self.query.get("continue") or str(latest)).partition(" ")
        meta, limit = {"resourceVersion": revision}, int(self.query.get("limit", 0))
        items: list[bytes] = []
        for name in sorted(each for each in table if each.startswith(self.prefix) and each > last):
            if limit and len(items) == limit:
                meta["continue"] = f"{revision} {last}"
                break
            if self.has(decrypted(table[name])):
                items.append(table[name].json)
                last = name
        return b'{"metadata":%s,"items":[%s]}' % (json.dumps(meta).encode(), b",".join(items))

    def event(self, change: Change) -> bytes:
        """An object that enters or leaves the selection is added or deleted."""
        if not change.name.startswith(self.prefix):
            return b""
        was_selected = self.has(change.old)
        if self.has(change.new):
            return _line(b"MODIFIED" if was_selected else b"ADDED", change.new.json)
        return _line(b"DELETED", change.old.at(change.revision).json) if was_selected else b""


@dataclasses.dataclass(frozen=True)
class Watch:
    """An accepted watch. It has the status 200, even if its version has expired."""

    server: ApiServer
    selection: Selection

    def chunks(self, wait: Callable[[float], None]) -> Iterator[bytes]:
        """Yield the events. `wait` lets the time pass, and raises if the connection has broken."""
        store, selection = self.server.store, self.selection
        version, seconds = selection.query.get("resourceVersion"), int(selection.query["timeoutSeconds"])
        revision = cached_revision(self.server, store)
        if version in (None, "0"):
            table = cached_table(self.server, store, selection.resource)
            past = [Change(0, 0, name, None, each) for name, each in table.items()]
        elif self._oldest(store) <= int(version) <= store.revision:
            past, revision = self._cached_since(store, int(version)), max(revision, int(version))
        else:
            yield from _pieces(_expired(version, self._oldest(store)))
            return
        yield from _pieces(b"".join(map(selection.event, past)))
        wait(seconds)
        if self.server.store is not store:  # Without etcd, the cache is silent.
            return
        if revision < self._oldest(store):  # The server closes a watch that falls behind.
            return
        events = b"".join(map(selection.event, self._cached_since(store, revision)))
        if selection.query.get("allowWatchBookmarks") == "true" and seconds > _BEFORE_THE_END:
            revision = max(revision, cached_revision(self.server, store))
            events += _line(b"BOOKMARK", b'{"metadata":{"resourceVersion":"%d"}}' % revision)
        yield from _pieces(events)

    def _cached_since(self, store: Store, revision: int) -> list[Change]:
        last = cached_revision(self.server, store)
        return [
            each for each in store.history.since(self.selection.resource, revision) if each.revision <= last
        ]

    def _oldest(self, store: Store) -> int:
        return max(self.server.cached_from[1], store.history.oldest(self.selection.resource))


def _line(kind: bytes, obj: bytes) -> bytes:
    return b'{"type":"%s","object":%s}\n' % (kind, obj)


def _expired(version: str, oldest: int) -> bytes:
    status: dict[str, Any] = {"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure"}
    status |= {"message": f"too old resource version: {version} ({oldest})", "reason": "Expired", "code": 410}
    return _line(b"ERROR", json.dumps(status).encode())


def _pieces(data: bytes) -> Iterator[bytes]:
    """Cut the data without regard to its lines."""
    size = min(len(data) // 2 + 7, _CHUNK)
    return (data[start : start + size] for start in range(0, len(data), size))
