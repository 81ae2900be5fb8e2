"""Steps for the files that pools declare, and for the restarts that follow their changes.

A unit's digest cannot include these files, because most runs do not know their content. Instead, a marker
with the unit's process ID exists from before a change until another process has replaced that one.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import ClassVar, NamedTuple

from kubeboot.base import malformed
from kubeboot.base.quoting import arg
from kubeboot.engine import journal
from kubeboot.engine.journal import STATE_DIR
from kubeboot.engine.step import Check, Drift, Impact, NotCompared, Ok, Step, Target, Undecided, View
from kubeboot.engine.undo import RestoreFile, Undo, subject
from kubeboot.engine.values import Values
from kubeboot.host import batch_reads
from kubeboot.host.api import CommandFailed, HostTarget, HostView
from kubeboot.host.model import Stat
from kubeboot.steps import files, units

RECORD = f"{STATE_DIR}/pool-files.json"
_MARKERS = f"{STATE_DIR}/restarts"
_NO_ID = str(2**32 - 1)
SYSTEMD = "systemd"
"""In place of a unit, this stands for a daemon-reload."""
_READ_BY_SYSTEMD = re.compile(r"(/etc|/lib|/usr/lib|/usr/local/lib)/systemd/system(\.conf|\.conf\.d/.*|/.*)")


class Entry(NamedTuple):
    """What a machine remembers of a file, also for the run that no longer declares it."""

    units: tuple[str, ...] = ()
    is_secret: bool = False
    """Stays set once it is, because copies of former content remain on the machine."""


def read_record(host: HostView) -> dict[str, Entry]:
    """Return the machine's declared files by path. The next `up` rewrites a damaged record."""
    with contextlib.suppress(*malformed.SYMPTOMS):
        found = malformed.load_json((host.read(RECORD) or b"{}").decode())
        return {path: Entry(tuple(map(str, own)), bool(secret)) for path, (own, secret) in found.items()}
    return {}


def _readers(host: HostView, path: str, names: Iterable[str]) -> list[str]:
    """Return who must read the file again. A failed unit counts if its last restart is unfinished."""
    states = {unit: host.unit(unit).active for unit in names}
    running = (unit for unit, state in states.items() if state != "inactive")
    found = [unit for unit in running if states[unit] != "failed" or host.stat(f"{_MARKERS}/{unit}")]
    return [SYSTEMD, *found] if _READ_BY_SYSTEMD.fullmatch(path) else found


def _process(host: HostView, unit: str) -> bytes:
    return b"0" if unit == SYSTEMD else str(host.unit(unit).pid).encode()


def _mark(host: HostTarget, path: str, names: Iterable[str]) -> None:
    for reader in _readers(host, path, names):
        host.write(f"{_MARKERS}/{reader}", _process(host, reader), 0o600)


class RecordFiles(Step):
    """Records the declared files. It follows the undo of the former ones, and marks their restarts."""

    declared: Mapping[str, Entry | None] = dataclasses.field(hash=False)
    """None keeps the entry of a file that has no source."""

    def _wanted(self, found: Mapping[str, Entry]) -> dict[str, Entry]:
        return {
            path: Entry(new.units, new.is_secret or found.get(path, new).is_secret) if new else found[path]
            for path, new in self.declared.items()
            if new or path in found
        }

    def check(self, view: View, values: Values) -> Check:
        found = read_record(view.host)
        return Ok() if found == self._wanted(found) else Drift(f"write {RECORD}", no_impact=True)

    def apply(self, target: Target, values: Values) -> None:
        found = read_record(target.host)
        for path in sorted(found.keys() - self.declared.keys()):
            _mark(target.host, path, found[path].units)
        if wanted := self._wanted(found):
            target.host.write(RECORD, json.dumps(wanted).encode(), 0o600)
        else:
            target.host.remove(RECORD)


class PoolFile(files.EnsureFile):
    """A declared file whose content is known."""

    units: tuple[str, ...] = ()

    @property
    def follows_secret(self) -> bool:
        return self.secret

    def may_write(self, path: str) -> bool:
        return path == self.path

    def check(self, view: View, values: Values) -> Check:
        host = view.host
        batch_reads.prefetch(host, lambda: host.read(RECORD), lambda: _readers(host, self.path, self.units))
        stat = host.stat(self.path)
        plain = dataclasses.replace(self, owner=_numeric(host, self.owner, stat))
        result = files.EnsureFile.check(plain, view, values)
        if not isinstance(result, Drift) or result.no_impact:
            return result
        if (
            stat
            and result.diff
            and (not stat.mode & 0o004 or read_record(host).get(self.path, Entry()).is_secret)
        ):
            diff = files.unified_diff(self.path, b"(the former content may be secret)\n", self.data)
            result = dataclasses.replace(result, diff=diff)
        is_unread = bool(self.units) and set(self.units).isdisjoint(_readers(host, self.path, self.units))
        return dataclasses.replace(result, no_impact=is_unread)

    def apply(self, target: Target, values: Values) -> None:
        stat = target.host.stat(self.path)
        if not stat or stat.kind != "file" or self._matters(target.host.read(self.path)):
            _mark(target.host, self.path, self.units)
        try:
            super().apply(target, values)
        except CommandFailed as error:
            if not _numeric(target.host, self.owner).replace(":", "").isdigit():
                user, _, group = self.owner.partition(":")
                error.hint = (
                    f"check the owner with `getent passwd {arg(user)}` and `getent group {arg(group)}`; "
                    "list the package that creates it in `packages`, or use numbers"
                )
            raise


def planned_content(host: HostView, steps: Sequence[Step]) -> dict[str, bytes]:
    """Return the content that these steps give declared files, and that which former files get back."""
    planned = {step.path: step.data for step in steps if isinstance(step, PoolFile)}
    records = (step for step in steps if isinstance(step, RecordFiles))
    for path in (path for step in records for path in read_record(host) if path not in step.declared):
        undos = (undo for _, undo in journal.read_intact_undos(host) if subject(undo) == f"path:{path}")
        if undo := next(undos, None):
            saved = isinstance(undo, RestoreFile) and host.read(f"{journal.SAVED_FILES_DIR}/{undo.sha256}")
            planned[path] = saved or b""
    return planned


class KeptFile(files.FileStep):
    """A declared file whose content this run does not know. Its mode and owner are set if they are known."""

    why: str
    hint: str
    mode: int | None = None
    owner: str = ""

    @property
    def follows_secret(self) -> bool:
        return self.mode is not None

    def may_write(self, path: str) -> bool:
        return path == self.path

    def check(self, view: View, values: Values) -> Check:
        stat = view.host.stat(self.path)
        if stat is None or stat.kind == "dir":
            message = f"{self.path} does not exist, and its content is not compared: {self.why}"
            return Undecided(message=message, hint=self.hint)
        if self.mode is not None and stat.kind == "file":
            owner = _numeric(view.host, self.owner, stat)
            if modes := files.describe_mode_drift(stat, self.mode, owner):
                return Drift(f"{self.path}: {modes}; its content is not compared", "change", no_impact=True)
        return NotCompared(f"{self.path} is not compared, and stays as it is: {self.why}")

    def undo(self, view: View) -> Sequence[Undo]:
        return files.undo_path(view, self.path, view.host.sha256(self.path))

    def apply(self, target: Target, values: Values) -> None:
        if self.mode is not None:
            target.host.chmod(self.path, self.mode, self.owner)


def _numeric(host: HostView, owner: str, stat: Stat | None = None) -> str:
    """Return the owner by number. A name that the machine's files lack, as from LDAP, is any ID they lack."""
    words = []
    for index, (name, path) in enumerate(zip(owner.split(":"), ("/etc/passwd", "/etc/group"), strict=True)):
        lines = () if name == "root" or name.isdigit() else (host.read(path) or b"").splitlines()
        rows = (line.decode(errors="replace").split(":") for line in lines)
        ids = {"root": "0"} | {row[0]: row[2] for row in rows if len(row) > 2}
        word = ids.get(name, name)
        if stat and not word.isdigit():
            current = str((stat.uid, stat.gid)[index])
            word = _NO_ID if current in ids.values() else current
        words.append(word)
    return ":".join(words)


class RestartReaders(Step):
    """Restarts a unit once after the changes of its files, unless it is stopped or has started since."""

    unit: str = ""
    """If empty, the step is for all units except `others`, whose files are no longer declared."""
    others: frozenset[str] = frozenset()
    declared: frozenset[str]
    impact: Impact = Impact.RESTART

    def _marked(self, host: HostView) -> dict[str, bool]:
        """Return the step's units that have a marker, each with whether its restart is still due."""
        names = (name for name in host.listdir(_MARKERS) if self._has(name) and name[0] != ".")
        return {name: name == SYSTEMD or _is_due(host, name) for name in sorted(names)}

    def _has(self, unit: str) -> bool:
        return unit == self.unit if self.unit else unit not in self.others

    def check(self, view: View, values: Values) -> Check:
        host = view.host
        batch_reads.prefetch(host, lambda: host.read(RECORD), lambda: host.listdir(_MARKERS))
        former = ((path, each.units) for path, each in read_record(host).items() if path not in self.declared)
        marked = self._marked(host)
        due = {unit for each in former for unit in _readers(host, *each) if self._has(unit)}
        if due := due | {unit for unit in marked if marked[unit]}:
            action = "reload" if self.unit == SYSTEMD else "restart"
            return Drift(f"{action} {', '.join(sorted(due))}, whose files have changed", "change")
        return Drift("record a finished restart", "change", no_impact=True) if marked else Ok()

    def apply(self, target: Target, values: Values) -> None:
        host = target.host
        for unit, is_due in self._marked(host).items():
            if unit == SYSTEMD:
                host.daemon_reload()
            elif is_due:
                try:
                    units.restart(host, unit)
                except CommandFailed as error:
                    error.output = host.journal_tail(unit) or error.output
                    error.hint = f"see `journalctl -u {arg(unit)}`, correct its files, and run `kubeboot up`"
                    if not self.unit:
                        error.hint += f"; to leave it stopped, first run `systemctl reset-failed {arg(unit)}`"
                    raise
            host.remove(f"{_MARKERS}/{unit}")


def _is_due(host: HostView, unit: str) -> bool:
    """A unit whose own file has been removed cannot restart."""
    state = host.unit(unit)
    if not state.loaded or state.active == "inactive":
        return False
    return state.active != "active" or host.read(f"{_MARKERS}/{unit}") == _process(host, unit)


class RestartAfterReset(Step):
    """Restarts the running units whose files a reset has restored. One that then fails is reported once."""

    readers: tuple[str, ...]
    converges: ClassVar[bool] = False

    def _running(self, host: HostView) -> list[str]:
        return [name for name in self.readers if (unit := host.unit(name)).loaded and unit.active == "active"]

    def check(self, view: View, values: Values) -> Check:
        names = ", ".join(self._running(view.host))
        return Drift(f"restart {names}", "change", impact=Impact.RESTART) if names else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.host.daemon_reload()
        for name in self._running(target.host):
            units.restart(target.host, name)
