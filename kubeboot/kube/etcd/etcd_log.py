"""The beginning of etcd's write-ahead log, which says which member the data belongs to."""

from __future__ import annotations

from kubeboot.kube.etcd import stored_objects

HEAD = 512
"""Bytes of a log file that hold its first records."""
_METADATA = 1
"""The type of the record with the member's ID. Each file of the log has it behind a checksum."""
_LENGTH = 8


def read_member_id(head: bytes) -> str:
    """The member's ID, as `kube.etcd.Member` has it, from the head of a log file; empty if it is damaged."""
    position = 0
    try:
        while position + _LENGTH <= len(head):
            length = int.from_bytes(head[position : position + _LENGTH], "little")
            size, padding = length & ((1 << 56) - 1), (length >> 56) & 7
            position += _LENGTH
            record = head[position : position + size]
            if size and stored_objects.first_number(record) == _METADATA:
                return str(stored_objects.first_number(stored_objects.field(record, 3)) or "")
            position += size + padding
    except ValueError:
        pass
    return ""
