"""Reads the database file on a machine, whose etcd may be rewriting it."""

from __future__ import annotations

from collections.abc import Callable
from typing import BinaryIO, TypeVar

from kubeboot.base import read_only
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.host.open_file import BLOCK, open_file
from kubeboot.kube.etcd import etcd_snapshot

T = TypeVar("T")


def first_reads(host: HostView, path: str) -> tuple[Callable[[], object], ...]:
    """Return the reads with which `read` begins. They can share a round trip with others."""
    return lambda: host.stat(path), lambda: host.read_part(path, 0, BLOCK)


def read(
    host: HostView,
    path: str,
    parse: Callable[[BinaryIO, str], T],
    is_confirmed: Callable[[T], bool] = lambda _: False,
) -> T | None:
    """Like `etcd_snapshot.read_unchanged`. Return None if the file does not exist."""
    batch_reads.prefetch(host, *first_reads(host, path))
    if (first := open_file(host, path)) is None:
        return None
    first.peek()  # Only these first pages may come from a cache: if they are old, the attempt is repeated.
    unused = [first]
    with read_only.afresh():
        return etcd_snapshot.read_unchanged(
            path,
            lambda: unused.pop() if unused else open_file(host, path),
            lambda size: host.read_part(path, 0, size) or b"",
            parse,
            is_confirmed,
        )
