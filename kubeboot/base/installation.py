"""kubeboot's own modules, templates and data.

They are read when they are first needed, and a package manager may replace them at any time. A run that lasts
therefore holds all of them in memory, and finishes with the version that it has begun with.
"""

from __future__ import annotations

import contextlib
import errno
import os
import sys
import threading
from collections.abc import Iterator, Mapping, Sequence
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import cache_from_source, spec_from_file_location
from pathlib import Path
from typing import NamedTuple

PACKAGE = Path(__file__).parents[1]
TEMPLATES = PACKAGE / "templates" if (PACKAGE / "templates").is_dir() else PACKAGE.parent / "templates"
"""The wheel has them in the package, and a checkout beside it."""
_AFTER_START, _AFTER_CHANGE = 5.0, 1.0
"""Seconds until the files are held. Most commands have ended by then, and `join` has started its kubelet."""


class _File(NamedTuple):
    data: bytes
    modified: float


_held: dict[str, _File] = {}
_has_changed = threading.Event()


def read(path: Path | str) -> bytes:
    """Return the content of a file in PACKAGE or TEMPLATES."""
    return (_find(str(path)) if _held else _read(str(path))).data


def exists(path: Path) -> bool:
    return str(path) in _held if _held else path.is_file()


def files_below(directory: Path) -> list[Path]:
    """Return the files in this directory and its subdirectories, sorted by path."""
    paths = _held or _walk(directory)
    return sorted(Path(path) for path in paths if path.startswith(f"{directory}{os.sep}"))


def hold_if_long() -> None:
    """Call `hold` in the background once this run has lasted, or has changed something."""

    def schedule() -> None:
        threading.Timer(_AFTER_CHANGE if _has_changed.wait(_AFTER_START) else 0, hold).start()

    threading.Thread(target=schedule, name="hold", daemon=True).start()


def note_change() -> None:
    _has_changed.set()


def hold() -> None:
    """Read all files, and from now on neither read nor import them from the disk."""
    files = {}
    for path in {*_walk(PACKAGE), *_walk(TEMPLATES)}:
        with contextlib.suppress(OSError):  # Bytecode is optional, and any other file is missed when needed.
            files[path] = _read(path)
            if path.endswith(".py"):
                bytecode = cache_from_source(path)
                files[bytecode] = _read(bytecode)
    _held.update(files)
    sys.meta_path.insert(0, _Finder())


class Loader(SourceFileLoader):
    """Loads one of kubeboot's modules, from its bytecode if that is current."""

    def get_data(self, path: str) -> bytes:
        return read(path)

    def path_stats(self, path: str) -> Mapping[str, float]:
        if not _held:
            return super().path_stats(path)
        return {"mtime": _find(path).modified, "size": len(read(path))}

    def set_data(self, path: str, data: object, *, _mode: int = 0o666) -> None:
        """Write no bytecode, because the source on the disk may be another by now."""


class _Finder:
    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None) -> ModuleSpec | None:
        stem = os.sep.join((str(PACKAGE.parent), *name.split(".")))  # noqa: PTH118 - called for each import
        for file in (f"{stem}{os.sep}__init__.py", f"{stem}.py"):
            if name.startswith(f"{PACKAGE.name}.") and file in _held:
                return spec_from_file_location(name, file, loader=Loader(name, file))
        return None


def _walk(directory: Path) -> Iterator[str]:
    for parent, _, names in os.walk(directory):
        if not parent.endswith("__pycache__"):
            yield from (f"{parent}{os.sep}{name}" for name in names)


def _read(path: str) -> _File:
    with open(path, "rb", buffering=0) as file:  # noqa: PTH123 - pathlib would take as long as the read
        return _File(file.readall(), os.fstat(file.fileno()).st_mtime)


def _find(path: str) -> _File:
    if path not in _held:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
    return _held[path]
