"""Estimates what uses the space in etcd: the number and the approximate size of the objects of each kind.

etcd counts keys without reading them, and a few sample values indicate the size of the rest. Reading
everything would take minutes when the database is full.
"""

from __future__ import annotations

import base64
import dataclasses
import itertools
import statistics
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from kubeboot.base.yaml_text import to_base64
from kubeboot.kube.etcd.etcd_api import range_end

Ask = Callable[[str, Mapping[str, Any]], Mapping[str, Any]]
"""Sends a request (a path and a body) to one member's JSON gateway and returns the response."""
DEFAULT_QUOTA = 2 << 30
NEARLY_FULL = 0.7
"""The fraction of the quota above which the operator should act."""
_SAMPLE = 4
"""The number of values that are sampled per kind and namespace."""
_NAMESPACES = 40
"""The number of namespaces per kind that are sampled separately."""
_GROUPED = frozenset({"services"})
"""Directories of Kubernetes that hold two kinds: services/specs and services/endpoints."""
_WORTHWHILE = 0.8
"""Below this fraction of the quota, there is enough space for a while."""


@dataclasses.dataclass(frozen=True)
class KindUsage:
    """The objects of one kind, such as `configmaps` or `example.com/widgets`. `size`: estimated bytes.

    `namespace` is the one that uses the most space; empty for few objects and for cluster-scoped kinds.
    """

    kind: str
    count: int
    size: int
    namespace: str = ""


@dataclasses.dataclass(frozen=True)
class SpaceUsage:
    """The size of a member's database, and what it holds. All sizes are in bytes."""

    size: int
    in_use: int
    quota: int
    kinds: tuple[KindUsage, ...] = ()
    """The usage by kind, largest first."""

    @property
    def objects(self) -> int:
        """The size of all objects; the rest is their history, and pages that were used before."""
        return min(self.in_use, sum(kind.size for kind in self.kinds)) if self.kinds else self.in_use

    @property
    def can_be_freed(self) -> bool:
        """Whether compaction and defragmentation would probably free space for more than a few writes."""
        return self.objects < _WORTHWHILE * self.quota


def read(ask: Ask, prefix: str, configured: int = 0) -> SpaceUsage:
    """Measure one member's usage. `prefix` is the API servers' key prefix, with a trailing slash.

    `configured`: see `quota_of`.
    """
    status = ask("/v3/maintenance/status", {})
    found = (kind for kind in _kinds(ask, prefix.encode()) if kind.count)
    kinds = sorted(found, key=lambda kind: kind.size, reverse=True)
    size, in_use = int(status.get("dbSize", 0)), int(status.get("dbSizeInUse", 0))
    return SpaceUsage(size, in_use, quota_of(status, configured), tuple(kinds))


def quota_of(status: Mapping[str, Any], configured: int = 0) -> int:
    """Return the quota that a member reports. etcd before 3.6 reports none, so `configured` is used."""
    return int(status.get("dbSizeQuota", 0)) or configured or DEFAULT_QUOTA


def _kinds(ask: Ask, prefix: bytes) -> Iterator[KindUsage]:
    for directory in _directories(ask, prefix, _kind_directory):
        kind = directory.removeprefix(prefix).decode(errors="replace").strip("/")
        yield _measure(ask, directory, kind)


def _kind_directory(key: bytes, prefix: bytes) -> bytes:
    """Return the directory of a key's kind. An API group's name has a dot, and its kinds are below it."""
    words = key.removeprefix(prefix).split(b"/")
    count = 2 if (b"." in words[0] or words[0].decode(errors="replace") in _GROUPED) and len(words) > 2 else 1
    return prefix + b"/".join(words[:count]) + b"/"


def _next_directory(key: bytes, prefix: bytes) -> bytes:
    return prefix + key.removeprefix(prefix).partition(b"/")[0] + b"/"


def _directories(ask: Ask, prefix: bytes, find: Callable[[bytes, bytes], bytes]) -> Iterator[bytes]:
    """Yield the non-empty directories under a prefix, with one request for each."""
    start, end = prefix, range_end(prefix)
    while keys := _range(ask, start, end, limit=1, keys_only=True).get("kvs"):
        directory = find(base64.b64decode(keys[0]["key"]), prefix)
        yield directory
        start = max(range_end(directory), start + b"\0")


def _measure(ask: Ask, directory: bytes, kind: str) -> KindUsage:
    """Estimate a kind's usage from a sample per namespace, because sizes vary most between namespaces."""
    page = _range(ask, directory, range_end(directory), limit=_SAMPLE)
    count, size = _estimate(page)
    names = [base64.b64decode(row["key"]).removeprefix(directory) for row in page.get("kvs", ())]
    if count <= _SAMPLE or not all(b"/" in name for name in names):
        return KindUsage(kind, count, size)
    found: dict[bytes, tuple[int, int]] = {}
    for namespace in itertools.islice(_directories(ask, directory, _next_directory), _NAMESPACES):
        found[namespace] = _estimate(_range(ask, namespace, range_end(namespace), limit=_SAMPLE))
    counted, total = (sum(column) for column in zip(*found.values(), strict=True))
    largest = max(found, key=lambda namespace: found[namespace][1]).removeprefix(directory)
    return KindUsage(kind, count, total * count // counted, largest.decode(errors="replace").strip("/"))


def _estimate(page: Mapping[str, Any]) -> tuple[int, int]:
    """Return the number of keys in a range, and their total size estimated from the first ones.

    The median ignores a single odd object, such as the small kube-root-ca.crt of every namespace.
    """
    rows = page.get("kvs", ())
    count = max(int(page.get("count", 0)), len(rows))
    sizes = [(len(row["key"]) + len(row.get("value", ""))) * 3 // 4 for row in rows]
    return count, sum(sizes) + (count - len(rows)) * statistics.median_high(sizes or [0])


def _range(ask: Ask, start: bytes, end: bytes, *, limit: int, keys_only: bool = False) -> Mapping[str, Any]:
    """Read a range of keys from one member. This needs no quorum."""
    request = {"key": to_base64(start), "range_end": to_base64(end), "limit": limit, "serializable": True}
    return ask("/v3/kv/range", {**request, "keys_only": keys_only})
