"""Reads the ID of the member that owns the data from the beginning of etcd's write-ahead log."""

from __future__ import annotations

from kubeboot.kube.etcd import stored_objects

HEAD = 512
"""The number of bytes of a log file that hold its first records."""
_METADATA = 1
"""The type of the record with the member's ID. In each log file, it follows a checksum record."""
_LENGTH = 8


def read_member_id(head: bytes) -> str:
    """Return the member ID, formatted as in `etcd_api.Member`, from a log file's head; empty if damaged."""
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
