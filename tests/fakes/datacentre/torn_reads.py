"""The database of a member that commits transactions between two reads, as in bbolt's internal/freelist.

Each transaction writes the root to another page. The page that it frees is intact during the next
transaction, and then holds something else. No page is ever invalid by itself, so no read fails.
"""

from __future__ import annotations

import collections
import struct
from collections.abc import Callable
from typing import Any

from kubeboot.kube.etcd import etcd_snapshot
from tests.fakes.backups import _PAGE, _leaf
from tests.fakes.datacentre.etcd import DATABASE

_SLOTS = 7
_ALIGNMENT = 64 * _PAGE
"""The roots lie so far from the first pages that no request has both."""
_FAN_OUT = 200
COMMITS = 3
"""The transactions between two reads."""


def at_transaction(database: bytes, transaction: int) -> bytes:
    """Lay out the result of `Store.database` as it is after this transaction."""
    data = database.ljust(-(-len(database) // _ALIGNMENT) * _ALIGNMENT, b"\0")
    first, root = len(data) // _PAGE, data[2 * _PAGE : 3 * _PAGE]
    keys = first + _SLOTS
    leaf = _leaf([(struct.pack(">QcQ", 1, b"_", 0), b"value")])
    reused = (_branch(keys), leaf, _leaf([]))
    slots = [
        root if (transaction - slot) % _SLOTS < 2 else reused[slot % len(reused)] for slot in range(_SLOTS)
    ]
    recent = sorted((transaction - 1, transaction), key=lambda each: each % 2)
    metas = (_meta(each, first + each % _SLOTS, keys + 2) for each in recent)
    return b"".join((*metas, data[2 * _PAGE :], *slots, _branch(keys + 1), leaf))


def _branch(child: int) -> bytes:
    """Two levels of these make a walk through the keys as long as in a real database."""
    elements = _FAN_OUT * struct.pack("<IIQ", 0, 0, child)
    return (struct.pack("<QHHI", 0, 1, _FAN_OUT, 0) + elements).ljust(_PAGE, b"\0")


def _meta(transaction: int, root: int, pages: int) -> bytes:
    meta = struct.pack("<IIIIQQQQQ", 0xED0CDAED, 2, _PAGE, 0, root, 0, 0, pages, transaction)
    return (bytes(16) + meta + struct.pack("<Q", etcd_snapshot._fnv1a(meta))).ljust(_PAGE, b"\0")


class Writers:
    """Lets each member that has a quorum commit after each of the first `reads` of its file."""

    def __init__(self, reads: float, read_part: Callable[..., bytes | None]) -> None:
        self._reads, self._read_part = reads, read_part
        self.requests = collections.Counter[str]()
        """The reads of each machine's database while its member could commit."""

    def read_part(self, machine: Any, path: str, offset: int, max_bytes: int) -> bytes | None:
        etcd = machine.programs.get("etcd")
        is_written = etcd and path == f"{etcd.directory}/{DATABASE}" and machine.content(path).isdigit()
        if not (self._reads and is_written and etcd.is_ready()):
            return self._read_part(machine, path, offset, max_bytes)
        transaction = 2 + COMMITS * int(min(self.requests[machine.name], self._reads))
        self.requests[machine.name] += 1
        return at_transaction(machine.read(path), transaction)[offset : offset + max_bytes]
