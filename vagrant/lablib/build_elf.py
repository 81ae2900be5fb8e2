"""Reads the dependencies of an ELF file. The file is never run, so it can be of any architecture."""

from __future__ import annotations

import dataclasses
import itertools
import struct
from pathlib import Path
from typing import IO, NamedTuple

_MAGIC = b"\x7fELF\x02\x01"
"""64 bits, little-endian: amd64 and arm64."""
_PT_LOAD, _PT_DYNAMIC, _PT_INTERP = 1, 2, 3
_DT_NEEDED, _DT_STRTAB = 1, 5
_LONGEST_NAME = 4096


@dataclasses.dataclass(frozen=True)
class Needs:
    """The path of the dynamic loader, and the names of shared libraries."""

    loader: str = ""
    libraries: tuple[str, ...] = ()


class _Segment(NamedTuple):
    kind: int
    offset: int
    address: int
    size: int


def needs(path: Path) -> Needs:
    """Return a file's loader and libraries. Both are empty for static executables and non-ELF files."""
    with path.open("rb") as file:
        header = file.read(64)
        if not header.startswith(_MAGIC):
            return Needs()
        start, size, count = struct.unpack_from("<Q14xHH", header, 32)
        headers = (_read(file, start + index * size, size) for index in range(count))
        segments = [_Segment(*struct.unpack_from("<I4xQQ8xQ", each)) for each in headers]
        loader = next((_text(file, each.offset) for each in segments if each.kind == _PT_INTERP), "")
        return Needs(loader, _libraries(file, segments))


def _libraries(file: IO[bytes], segments: list[_Segment]) -> tuple[str, ...]:
    table = b"".join(_read(file, each.offset, each.size) for each in segments if each.kind == _PT_DYNAMIC)
    entries = list(itertools.takewhile(lambda entry: entry[0], struct.iter_unpack("<qQ", table)))
    names = [value for tag, value in entries if tag == _DT_NEEDED]
    if not names:
        return ()
    address = dict(entries)[_DT_STRTAB]
    home = next(
        each for each in segments if each.kind == _PT_LOAD and 0 <= address - each.address < each.size
    )
    return tuple(_text(file, home.offset + address - home.address + each) for each in names)


def _text(file: IO[bytes], offset: int) -> str:
    return _read(file, offset, _LONGEST_NAME).partition(b"\0")[0].decode()


def _read(file: IO[bytes], offset: int, size: int) -> bytes:
    file.seek(offset)
    return file.read(size)
