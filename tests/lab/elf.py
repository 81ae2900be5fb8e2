"""Builds minimal ELF files that contain only the names of their loader and libraries."""

from __future__ import annotations

import struct

_ADDRESS = 0x400000
_SEGMENT = struct.Struct("<IIQQQQQQ")


def program(loader: str, *libraries: str) -> bytes:
    """Return an ELF file with three segments: the whole file, the dynamic section and the loader's path."""
    strings = b"".join(f"{each}\0".encode() for each in (loader, *libraries))
    at_strings = 64 + 3 * _SEGMENT.size
    needed = [(1, strings.index(f"\0{each}\0".encode()) + 1) for each in libraries]
    dynamic = b"".join(struct.pack("<qQ", *each) for each in (*needed, (5, _ADDRESS + at_strings), (0, 0)))
    at_dynamic = at_strings + len(strings)
    segments = (
        (1, 0, at_dynamic + len(dynamic)),
        (2, at_dynamic, len(dynamic)),
        (3, at_strings, len(loader)),
    )
    header = b"\x7fELF\x02\x01".ljust(32, b"\0") + struct.pack("<Q14xHH6x", 64, _SEGMENT.size, 3)
    table = b"".join(
        _SEGMENT.pack(kind, 0, at, _ADDRESS + at, 0, size, size, 0) for kind, at, size in segments
    )
    return header + table + strings + dynamic
