"""kubeboot.pyz: one file with kubeboot and every locked wheel for each interpreter that it runs with.

The wheels are inside as they came from the index, byte for byte, so their sums are those of the lock. The
file lists the wheels of each interpreter, and a machine unpacks only these (see unpack.py).

shiv's files are for one Python on one machine, unpack into one place for all users, and are never swept.
"""

from __future__ import annotations

import ast
import hashlib
import zipfile
from collections.abc import Iterable, Mapping
from pathlib import Path

from packagelib import wheels

_MODULES = ("__init__", "interpreter", "unpack", "restart", "advice")
"""What runs before anything is unpacked, also with Python 3.6."""
_EPOCH = (1980, 1, 1, 0, 0, 0)
_HERE = Path(__file__).parent


def build(own: Path, others: Mapping[wheels.Target, Iterable[Path]], to: Path) -> None:
    """Write the file: the same bytes from the same wheels."""
    chosen = {
        target.tag: sorted((own, *paths), key=lambda path: path.name) for target, paths in others.items()
    }
    packed = {f"wheels/{path.name}": path for paths in chosen.values() for path in paths}
    for wheel in packed.values():
        _check(wheel)
    members = {**_scripts(own), **{name: path.read_bytes() for name, path in packed.items()}}
    for tag, paths in chosen.items():
        members[f"wheels/{tag}.txt"] = "".join(f"wheels/{path.name}\n" for path in paths).encode()
    members["packagelib/contents.py"] = _contents(members, chosen)
    with to.open("wb") as file:
        file.write(b"#!/usr/bin/env python3\n")
        with zipfile.ZipFile(file, "w") as archive:
            for name, data in sorted(members.items()):
                archive.writestr(_entry(name), data)
    to.chmod(0o755)


def _scripts(own: Path) -> dict[str, bytes]:
    sources = {f"packagelib/{name}.py": (_HERE / f"{name}.py").read_bytes() for name in _MODULES}
    with zipfile.ZipFile(own) as wheel:
        sources["packagelib/hide_arguments.py"] = wheel.read("kubeboot/cli/hide_arguments.py")
    sources["__main__.py"] = (_HERE / "start.py").read_bytes()
    return {name: quote_annotations(source) for name, source in sources.items()}


def quote_annotations(source: bytes) -> bytes:
    """The module with strings as annotations: Python 3.6 has no `from __future__ import annotations`."""
    nodes = ast.walk(ast.parse(source, feature_version=(3, 7)))
    found = (getattr(node, field, None) for node in nodes for field in ("annotation", "returns"))
    lines = source.splitlines(keepends=True)
    for node in sorted(filter(None, found), key=lambda node: -node.col_offset):
        if node.lineno != node.end_lineno:
            raise SystemExit(f"error: an annotation spans several lines: {lines[node.lineno - 1].decode()}")
        line, start, end = lines[node.lineno - 1], node.col_offset, node.end_col_offset
        lines[node.lineno - 1] = line[:start] + repr(line[start:end].decode()).encode() + line[end:]
    return b"".join(lines).replace(b"from __future__ import annotations\n", b"\n")


def _contents(members: Mapping[str, bytes], tags: Iterable[str]) -> bytes:
    """A module that describes the file. ID is the sum of all members, and names what is unpacked."""
    sums = (hashlib.sha256(data).hexdigest() for _, data in sorted(members.items()))
    identity = hashlib.sha256("".join(sums).encode()).hexdigest()[:16]
    return f"ID = {identity!r}\nTAGS = {tuple(sorted(tags))!r}\nGLIBC = {wheels.GLIBC!r}\n".encode()


def _check(wheel: Path) -> None:
    """A wheel is unpacked as it is: what an installer would have to move is refused, except scripts."""
    with zipfile.ZipFile(wheel) as archive:
        needed = (name for name in archive.namelist() if ".data/scripts/" not in name)
        if moved := [name for name in needed if ".data/" in name]:
            raise SystemExit(f"error: {wheel.name} holds files to be moved: {moved[0]}")


def _entry(name: str) -> zipfile.ZipInfo:
    entry = zipfile.ZipInfo(name, _EPOCH)
    entry.external_attr = 0o644 << 16
    return entry
