"""Finds the files that a layer lists, and their shared libraries, in an unpacked Debian root."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterable
from pathlib import Path

from kubeboot.base import errors
from lablib import build_elf, lock


def resolve(path: str, link_at: Callable[[str], str | None]) -> str:
    """Resolve the symbolic links in an absolute path. `link_at` returns a link's target, or None."""
    done = "/"
    for part in filter(None, path.split("/")):
        step = posixpath.normpath(posixpath.join(done, part))
        target = link_at(step)
        done = step if target is None else resolve(posixpath.join(done, target), link_at)
    return done


class Root:
    """An unpacked root file system. Its paths are absolute, and its links are resolved inside it."""

    def __init__(self, directory: Path, arch: str) -> None:
        self.directory = directory
        self.triplet = lock.TRIPLETS[arch]

    def file(self, path: str) -> Path:
        """Return the host path of the file that `path` resolves to."""
        found = self.directory / resolve(path, self._link_at).lstrip("/")
        if not found.is_file():
            raise errors.KubebootError(f"no Debian package has {path}")
        return found

    def matching(self, pattern: str) -> dict[str, Path]:
        """Return the matching files by name, sorted.

        Only the last path component may contain a `*`, and the pattern must match at least one file.
        """
        parent, name = posixpath.split(pattern.format(triplet=self.triplet))
        directory = self.directory / resolve(parent, self._link_at).lstrip("/")
        names = sorted(each.name for each in directory.glob(name)) if "*" in name else []
        return {each: self.file(posixpath.join(parent, each)) for each in names or [name]}

    def libraries(self, programs: Iterable[Path], names: Iterable[str] = ()) -> dict[str, Path]:
        """Return every library that the programs load, and the named libraries, keyed by lookup path."""
        found: dict[str, Path] = {}
        todo = [build_elf.Needs(libraries=tuple(names)), *map(build_elf.needs, programs)]
        while todo:
            needs = todo.pop()
            # The C library also names the loader, which is already loaded by then.
            shared = (name for name in needs.libraries if not name.startswith("ld-linux"))
            for path in (needs.loader, *(f"/usr/lib/{self.triplet}/{name}" for name in shared)):
                if path and path not in found:
                    found[path] = self.file(path)
                    todo.append(build_elf.needs(found[path]))
        return found

    def _link_at(self, path: str) -> str | None:
        real = self.directory / path.lstrip("/")
        return str(real.readlink()) if real.is_symlink() else None
