"""An in-memory systemd, with just enough detail to know what a unit's process was started with.

Like the real systemd, it keeps using the loaded unit files until `reload`, which `enable` and `disable`
imply.
"""

from __future__ import annotations

import dataclasses
import functools
import shlex
from collections.abc import Callable, Iterable, Mapping

from kubeboot.host.api import CommandFailed
from kubeboot.host.model import Unit
from tests.fakes.entries import File

ROOTS = ("/etc/systemd/system", "/run/systemd/system", "/usr/lib/systemd/system")


def full_name(name: str) -> str:
    """Complete a unit name as systemctl does: `kubelet` becomes `kubelet.service`."""
    return name if "." in name else f"{name}.service"


@dataclasses.dataclass
class FakeSystemd:
    """Units by name. `files` returns the current files; `broken` names the units that fail to start."""

    files: Callable[[], Mapping[str, File]]
    units: dict[str, Unit] = dataclasses.field(default_factory=dict)
    broken: dict[str, str] = dataclasses.field(default_factory=dict)
    loaded: dict[str, tuple[str, ...]] = dataclasses.field(default_factory=dict)
    next_pid: int = 1000
    may_read: Callable[[str], bool] = lambda path: True
    """Whether SELinux lets systemd read an EnvironmentFile. An unreadable file is silently ignored."""

    def show(self, name: str) -> Unit:
        """Return the unit's state, as `systemctl show` does. An unknown unit is not loaded."""
        name = full_name(name)
        known = self.units.get(name, Unit(name, never_ran=True))
        lines = self._on_disk(name)
        stale = name in self.loaded and self.loaded[name] != (lines or ())
        return dataclasses.replace(known, loaded=known.loaded or lines is not None, stale=stale)

    def reload(self) -> None:
        """Read the loaded units from disk again, and forget the units whose files were removed."""
        self.loaded = {n: lines for n in self.loaded if (lines := self._on_disk(n)) is not None}

    def start(self, name: str, again: bool = False) -> Unit:
        """Start the unit. A running unit keeps its process unless `again` requests a restart."""
        unit = self.show(name)
        if unit.active == "active" and not again:
            return unit
        unit, lines = dataclasses.replace(unit, never_ran=False), self._load(unit.name)
        served = f"{unit.name.rpartition('.')[0]}.service"
        if unit.name.endswith((".timer", ".path")) and self._on_disk(served) is not None:
            self._load(served)
        if unit.name in self.broken:
            result = self.broken[unit.name]
            self.units[unit.name] = dataclasses.replace(unit, active="failed", pid=0, result=result)
            raise CommandFailed(f"systemctl start {unit.name} failed: {result}")
        self.next_pid += 1
        environment = self._environment(lines)
        started = dataclasses.replace(
            unit, loaded=True, active="active", pid=self.next_pid, environment=environment, result="success"
        )
        has_ended = "Type=oneshot" in lines and "RemainAfterExit=yes" not in lines
        finished = dataclasses.replace(_ended(started), has_finished=True)
        self.units[unit.name] = finished if has_ended else started
        return started

    def stop(self, name: str) -> None:
        """Stop the unit. A failed unit stays failed."""
        unit = self.show(name)
        self.units[unit.name] = unit if unit.active == "failed" else _ended(unit)

    def reset_failed(self, name: str) -> None:
        unit = self.show(name)
        if unit.active == "failed":
            self.units[unit.name] = _ended(unit)

    def enable(self, name: str, enabled: bool = True, *, reload: bool = True) -> None:
        """Enable or disable the unit. With `reload`, read all units from disk again."""
        if reload:
            self.reload()
        unit = self.show(name)
        if enabled and reload:
            self._load(unit.name)
        self.units[unit.name] = dataclasses.replace(unit, enabled=enabled)

    def _load(self, name: str) -> tuple[str, ...]:
        if name not in self.loaded:
            lines = self._on_disk(name)
            if lines is None and not self.units.get(name, Unit(name)).loaded:
                raise CommandFailed(f"Unit {name} not found.")
            self.loaded[name] = lines or ()
        return self.loaded[name]

    def _on_disk(self, name: str) -> tuple[str, ...] | None:
        files = self.files()
        main = next((file for root in ROOTS if (file := files.get(f"{root}/{name}"))), None)
        if main is None:
            return None
        inside = f"/{name}.d/"
        found = [path for path in tuple(files) if inside in path and path.endswith(".conf")]
        drop_ins = {
            path.rpartition("/")[2]: file.data
            for root in reversed(ROOTS)
            for path in found
            if path.startswith(f"{root}{inside}") and (file := files.get(path))
        }
        texts = [main.data, *(drop_ins[key] for key in sorted(drop_ins))]
        return tuple(line for text in texts for line in _lines(text))

    def _environment(self, lines: tuple[str, ...]) -> dict[str, str]:
        environment: dict[str, str] = {}
        from_files: dict[str, str] = {}
        for line in lines:
            key, _, value = line.partition("=")
            if key == "Environment":
                environment = {**environment, **_pairs(shlex.split(value))} if value else {}
            elif key == "EnvironmentFile":
                path = value.removeprefix("-")
                found = self.files().get(path) if self.may_read(path) else None
                text = found.data.decode(errors="replace") if found else ""
                from_files |= _pairs(_unquoted(row) for row in text.splitlines() if "=" in row)
        return environment | from_files


def _unquoted(row: str) -> str:
    """systemd reads a quotation that is never closed to the end of the file."""
    try:
        return " ".join(shlex.split(row))
    except ValueError:
        return row.replace('"', "")


def _ended(unit: Unit) -> Unit:
    return dataclasses.replace(unit, active="inactive", pid=0, environment={})


@functools.cache
def _lines(data: bytes) -> tuple[str, ...]:
    return tuple(line.strip() for line in data.decode(errors="replace").splitlines())


def _pairs(words: Iterable[str]) -> dict[str, str]:
    return {key: value for key, _, value in (word.partition("=") for word in words)}
