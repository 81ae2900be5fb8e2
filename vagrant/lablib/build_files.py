"""The files of an unpacked Debian root that a layer needs: those that it lists, and their libraries."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterable
from pathlib import Path

from kubeboot import errors
from lablib import build_elf, lock


def resolve(path: str, link_at: Callable[[str], str | None]) -> str:
    """An absolute path without symbolic links. `link_at` gives the target of a path that is one."""
    done = "/"
    for part in filter(None, path.split("/")):
        step = posixpath.normpath(posixpath.join(done, part))
        target = link_at(step)
        done = step if target is None else resolve(posixpath.join(done, target), link_at)
    return done


class Root:
    """An unpacked root; its paths are absolute, and its links lead to places inside it."""

    def __init__(self, directory: Path, arch: str) -> None:
        self.directory = directory
        self.triplet = lock.TRIPLETS[arch]

    def file(self, path: str) -> Path:
        """Where the file that a path leads to is on this computer."""
        found = self.directory / resolve(path, self._link_at).lstrip("/")
        if not found.is_file():
            raise errors.KubebootError(f"no Debian package has {path}")
        return found

    def matching(self, pattern: str) -> dict[str, Path]:
        """The files by name, sorted. Only the last component may have a `*`, which must match something."""
        parent, name = posixpath.split(pattern.format(triplet=self.triplet))
        directory = self.directory / resolve(parent, self._link_at).lstrip("/")
        names = sorted(each.name for each in directory.glob(name)) if "*" in name else []
        return {each: self.file(posixpath.join(parent, each)) for each in names or [name]}

    def libraries(self, programs: Iterable[Path], names: Iterable[str] = ()) -> dict[str, Path]:
        """All that these programs load, and the named libraries, by the path where each is looked for."""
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
