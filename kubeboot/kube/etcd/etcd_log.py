"""Reads the files of etcd's raft log: the beginning of the write-ahead log, and raft snapshots."""

from __future__ import annotations

import re
from typing import NamedTuple

from kubeboot.base import protobuf

HEAD = 512
"""The number of bytes of a log file that hold its first records."""
FIRST_REQUESTS = 1 << 16
"""The number of bytes of the first log file that include the request with which the first member started."""
_V2_REQUEST = re.compile(rb"/0/members/[0-9a-f]+/attributes")
_CLUSTER_VERSION = re.compile(rb'"Path":"/0/version",[^{}]*"Value":"([0-9.]+)"')
_METADATA = 1
"""The type of the record with the IDs. In each log file, it follows a checksum record."""
_LENGTH = 8


class Ids(NamedTuple):
    """The IDs of a member and of its cluster, formatted as in `etcd_api.Member`."""

    member: str = ""
    cluster: str = ""


def read_ids(head: bytes) -> Ids:
    """Return the IDs in a log file's head. They are empty if it is damaged."""
    position = 0
    try:
        while position + _LENGTH <= len(head):
            length = int.from_bytes(head[position : position + _LENGTH], "little")
            size, padding = length & ((1 << 56) - 1), (length >> 56) & 7
            position += _LENGTH
            record = head[position : position + size]
            if protobuf.Message(record).integer(1) == _METADATA:
                metadata = protobuf.Message(protobuf.field(record, 3))
                return Ids(str(metadata.integer(1) or ""), str(metadata.integer(2) or ""))
            position += size + padding
    except ValueError:
        pass
    return Ids()


def has_v2_request(log: bytes) -> bool:
    """Return whether a member published its name in this part of the log with the v2 API, as 3.5 does."""
    return _V2_REQUEST.search(log) is not None


def read_cluster_version(snapshot: bytes) -> str:
    """Return the cluster version in a raft snapshot; empty in the one that a restore writes."""
    match = _CLUSTER_VERSION.search(snapshot)
    return match[1].decode() if match else ""
