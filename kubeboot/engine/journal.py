"""The journal: how to undo each change, written and synced before the change is made.

`reset` replays the journal backwards. It is never used to skip a step: only the machine's state decides that.
The oldest undo for a subject is the one that applies, so only that one is written.

From the start of an adoption of another installer's cluster, every run writes two undos for each change:
`undo`, with which a reset removes that cluster completely, and `before`, which rolls back the adoption.

Entries with `wrote` record the files and objects that steps have written, so that manual edits can be found.
An entry with `forgotten` ends the undos of its subjects, which have their earlier state again.
The last entry with `format` has the format of the machine's state.
"""

from __future__ import annotations

import functools
import hashlib
import json
import posixpath
import threading
from collections.abc import Collection, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Literal, NamedTuple, get_args

from kubeboot.base import errors, malformed
from kubeboot.engine import undo as engine_undo
from kubeboot.engine.undo import RestoreFile, RestoreMode, Undo
from kubeboot.host.api import HostTarget, HostView
from kubeboot.host.transfer import interrupted_upload, interrupted_write
from kubeboot.migrations import formats

STATE_DIR = "/var/lib/kubeboot"
PATH = f"{STATE_DIR}/journal.jsonl"
DAMAGED_COPY = f"{PATH}.damaged"
SAVED_FILES_DIR = f"{STATE_DIR}/before"
"""The content of replaced files, by sha256."""
DIR_MODE = 0o700
LOCK = "/run/kubeboot.lock"
_CACHED = 4
"""The number of cached journals. One command reads the same content several times."""
_LARGE_FILE = 1 << 20
"""Larger files, such as executables, are saved on their machine without a transfer to the workstation."""
Kind = Literal["undo", "before"]


class Version(NamedTuple):
    """A file or an object as kubeboot wrote it."""

    fingerprint: str
    mode: int = 0


Written = Mapping[str, tuple[Version, ...]]
"""Versions by path or object name. An interrupted write leaves several versions, and a removal none."""


def read_entries(host: HostView) -> tuple[dict[str, Any], ...]:
    """Return the journal's entries, ignoring damaged lines and an incomplete last one."""
    return _entries(_read(host))


def read_format(host: HostView) -> int:
    """Return the format of the machine's state. Raise Occupied if it is newer than this version's."""
    return _format(host, host.read(PATH) or b"").known()


def record_format(host: HostTarget) -> None:
    """Record that the machine's state has the current format."""
    host.append(PATH, _lines([_with_time(formats.JOURNAL_FIELDS)]), 0o600)


def _read(host: HostView) -> bytes:
    data = host.read(PATH) or b""
    formats.require_known_if_changing(_format(host, data))
    return data


def _format(host: HostView, data: bytes) -> formats.Format:
    return formats.of_machine(_entries(data), host.name, PATH)


def _entries(data: bytes) -> tuple[dict[str, Any], ...]:
    return _parse(data)[0]


@functools.lru_cache(maxsize=_CACHED)
def _parse(data: bytes) -> tuple[tuple[dict[str, Any], ...], int]:
    """Return the entries, and the number of the first damaged line or 0. A power failure may cut the last."""
    lines = data.splitlines()
    entries = [_load(line) for line in lines]
    found = formats.of_machine((each for each in entries if each is not None), "", PATH).number
    parsed, damaged = [], 0
    for number, entry in enumerate(entries, 1):
        # Only this version's entries have a known shape, and a damaged format number must stay visible.
        if entry is not None and (found is None or found > formats.CURRENT or _is_well_formed(entry)):
            parsed.append(entry)
        elif not damaged and (number < len(lines) or data.endswith(b"\n")):
            damaged = number
    return tuple(parsed), damaged


def _load(line: bytes) -> dict[str, Any] | None:
    try:
        entry = json.loads(line.decode())  # given bytes, json would detect the encoding of each line
    except (ValueError, RecursionError):
        return None
    return entry if isinstance(entry, dict) else None


def _is_well_formed(entry: Mapping[str, Any]) -> bool:
    try:
        undos = [engine_undo.decode(each) for kind in get_args(Kind) for each in entry.get(kind, ())]
        versions = [Version(*each) for listed in entry.get("wrote", {}).values() for each in listed]
        texts = (
            entry["step"] if undos else entry.get("step", ""),
            entry.get("run", ""),
            *entry.get("adopted", ()),
            *entry.get("forgotten", ()),
            *(each.fingerprint for each in versions),
        )
    except malformed.SYMPTOMS:
        return False
    return all(isinstance(each, str) for each in texts) and all(isinstance(v.mode, int) for v in versions)


def find_damaged_line(host: HostView) -> int:
    """Return the number of the first line that is no entry, or 0."""
    return _parse(host.read(PATH) or b"")[1]


def may_lack_records(host: HostView) -> bool:
    """Return whether the journal shows that it was overwritten or cut."""
    data = host.read(PATH)
    return data is not None and (not data.endswith(b"\n") or bool(_parse(data)[1]))


def drop_damaged_lines(host: HostTarget) -> None:
    """Keep a copy of the journal, and only its entries in the journal itself."""
    data = host.read(PATH) or b""
    host.write(DAMAGED_COPY, data, 0o600)
    host.write(PATH, _lines(_entries(data)), 0o600)


def read_undos(host: HostView, kind: Kind = "undo") -> tuple[tuple[str, Undo], ...]:
    """Return one (step id, undo) for each subject, newest first, in the order in which `reset` runs them.

    With the kind `before`, the undos return an adopted machine to the installer of its cluster.
    Raise if the journal is damaged, because some changes would then silently stay.
    """
    if number := find_damaged_line(host):
        raise errors.KubebootError(
            f"the journal is damaged: {PATH}:{number} is not a valid entry",
            hint="run `kubeboot up`, which sets the damaged lines aside, or remove them from the file; the "
            "changes that they recorded are then not undone",
            reason="KB_JOURNAL",
        )
    return read_intact_undos(host, kind)


def read_intact_undos(host: HostView, kind: Kind = "undo") -> tuple[tuple[str, Undo], ...]:
    """Like `read_undos`, but leave out damaged lines. This is for runs that repair the machine."""
    data = host.read(PATH) or b""
    _format(host, data).known()  # A newer format may have other kinds of undos.
    return _undos(data, kind)


def read_written(host: HostView) -> Written:
    """Return the versions that steps on this machine wrote last."""
    return _written(_read(host))


@functools.lru_cache(maxsize=_CACHED)
def _written(data: bytes) -> Written:
    return {
        subject: tuple(Version(*version) for version in versions)
        for entry in _entries(data)
        for subject, versions in entry.get("wrote", {}).items()
    }


@functools.lru_cache(maxsize=_CACHED)
def _undos(data: bytes, kind: Kind) -> tuple[tuple[str, Undo], ...]:
    oldest: dict[str, tuple[str, Undo]] = {}
    for entry in _entries(data):
        for subject in entry.get("forgotten", ()):
            oldest.pop(subject, None)
        for encoded in entry.get(kind, entry.get("undo", ())):
            undo = engine_undo.decode(encoded)
            oldest.setdefault(engine_undo.subject(undo), (entry["step"], undo))
    return tuple(reversed(oldest.values()))


class Journal:
    """The journal of one machine, open for writing. Thread-safe.

    Entries that several steps add at the same time are written and synced together.
    """

    def __init__(self, host: HostTarget) -> None:
        self._host = host
        self._lock = threading.Lock()
        self._write_lock = threading.Lock()
        self._subjects: set[str] = set()
        self._adopted: Collection[str] = ()
        self._unwritten: list[dict[str, Any]] = []
        self._earlier_subjects: frozenset[str] = frozenset()
        self._versions: dict[str, tuple[Version, ...]] = {}
        self._unwritten_versions: dict[str, tuple[Version, ...]] = {}
        self.outlasts_run = False
        """True once a run other than a reset has begun. A reset removes the journal and the saved copies."""

    def begin(self, command: str, *, remove_leftovers: bool = True, adopted: Collection[str] = ()) -> None:
        """Read the journal and record the start of a run. Optionally remove killed runs' temporary files.

        `adopted` is set for a run that adopts the machine; see `undo.without_cluster`. It also applies to
        all later runs, because a repair may change a file before an interrupted adoption has reached it.
        """
        data = self._host.read(PATH) or b""
        _format(self._host, data).known()
        self._adopted = {*adopted, *(name for entry in _entries(data) for name in entry.get("adopted", ()))}
        undos = (*_undos(data, "undo"), *(_undos(data, "before") if self._adopted else ()))
        self._subjects = {engine_undo.subject(undo) for _, undo in undos}
        self._earlier_subjects, self._versions = frozenset(self._subjects), dict(_written(data))
        self.outlasts_run = command != "reset"
        self._repair_last_line(data)
        self._create_state_dir()
        if remove_leftovers:
            self._remove_temporary_files(uploads=command == "reset")
        start = {"run": command, **({"adopted": sorted(adopted)} if adopted else {})}
        is_begun = b"\n" in data and bool(_entries(data))
        self._append([_with_time(start if is_begun else {**start, **formats.JOURNAL_FIELDS})])

    def record_undo(self, step: str, changes: Sequence[Undo]) -> None:
        """Record how to undo the changes that `step` is about to make. The record is on disk on return."""
        for change in self._new(changes):
            self._save_file(change)
        with self._lock:
            if new := self._new(changes):
                self._unwritten.append(_with_time({"step": step, **self._encode(new)}))
            self._subjects.update(engine_undo.subject(undo) for undo in new)
        self._flush()

    def forget(self, subjects: Sequence[str]) -> None:
        """Record that these subjects are no longer kubeboot's. The next change records their state anew."""
        paths = {subject.removeprefix("path:"): () for subject in subjects if subject.startswith("path:")}
        with self._lock:
            self._subjects.difference_update(subjects)
            self._earlier_subjects = self._earlier_subjects.difference(subjects)
            self._versions.update(paths)
            self._unwritten_versions.update(paths)
            self._unwritten.append(_with_time({"forgotten": list(subjects)}))
        self._flush()

    @property
    def written(self) -> Written:
        """The versions that steps on this machine wrote last, including the steps of this run."""
        return self._versions

    def was_changed_earlier(self, path: str) -> bool:
        """Return whether an earlier run created or replaced this file."""
        return f"path:{path}" in self._earlier_subjects

    def record_written(self, subject: str, *versions: Version) -> None:
        """Record a file or an object. The record is written to disk with the next undo, or by `flush`."""
        with self._lock:
            if self._versions.get(subject) != versions:
                self._versions[subject] = self._unwritten_versions[subject] = versions

    def written_below(self, path: str) -> list[str]:
        """Return the recorded files at or below a path."""
        with self._lock:
            return [file for file in self._versions if f"{file}/".startswith(f"{path}/")]

    def record_removed(self, path: str) -> None:
        """Record that a step has removed this file or directory."""
        for file in self.written_below(path):
            self.record_written(file)

    def flush(self) -> None:
        """Write all records to disk."""
        self._flush(is_due=True)

    def _encode(self, changes: Sequence[Undo]) -> dict[str, list[dict[str, Any]]]:
        encoded = [engine_undo.encode(undo) for undo in changes]
        if not self._adopted:
            return {"undo": encoded}
        resets = (engine_undo.without_cluster(undo, self._adopted) for undo in changes)
        return {"undo": [engine_undo.encode(undo) for undo in resets], "before": encoded}

    def _new(self, changes: Sequence[Undo]) -> list[Undo]:
        return [change for change in changes if engine_undo.subject(change) not in self._subjects]

    def _flush(self, *, is_due: bool = False) -> None:
        """Write the entries of all waiting steps; after an error the next caller tries again."""
        with self._write_lock:
            with self._lock:
                entries, self._unwritten = self._unwritten, []
                if self._unwritten_versions and (entries or is_due):
                    entries.insert(0, _with_time({"wrote": self._unwritten_versions}))
                    self._unwritten_versions = {}
            try:
                if entries:
                    self._append(entries)
            except BaseException:
                with self._lock:
                    self._unwritten = entries + self._unwritten
                raise

    def _save_file(self, change: Undo) -> None:
        if not isinstance(change, RestoreFile):
            return
        saved, stat = f"{SAVED_FILES_DIR}/{change.sha256}", self._host.stat(change.path)
        self._host.mkdir(SAVED_FILES_DIR, DIR_MODE)
        if stat is not None and stat.size > _LARGE_FILE:
            self._host.copy_file(change.path, saved, change.sha256, 0o600)
            return
        old = self._host.read(change.path) or b""
        if hashlib.sha256(old).hexdigest() != change.sha256:
            raise errors.KubebootError(
                f"another program changed {change.path} while kubeboot was checking it",
                hint="find out which program writes it, then run the same command again",
            )
        self._host.write(saved, old, 0o600)

    def _repair_last_line(self, data: bytes) -> None:
        """Remove an incomplete last line: the next entry would be appended to it."""
        if data and not data.endswith(b"\n"):
            complete, _, _ = data.rpartition(b"\n")
            self._host.write(PATH, complete + b"\n" if complete else b"", 0o600)

    def _create_state_dir(self) -> None:
        """Create the state directory for root only. `reset` restores the mode of an existing directory."""
        stat = self._host.stat(STATE_DIR)
        if stat and stat.kind == "dir" and stat.mode != DIR_MODE:
            self.record_undo("journal", (RestoreMode(STATE_DIR, stat.mode, f"{stat.uid}:{stat.gid}"),))
        self._host.mkdir(STATE_DIR, DIR_MODE)

    def _remove_temporary_files(self, *, uploads: bool) -> None:
        """Remove the temporary files of killed runs. Partial uploads are removed only with `uploads`."""
        subjects = (subject.partition(":") for subject in self._subjects)
        ours = {path for kind, _, path in subjects if kind in ("path", "mode")}
        for directory in sorted({STATE_DIR, SAVED_FILES_DIR} | {posixpath.dirname(path) for path in ours}):
            for name in self._host.listdir(directory):
                final_name = interrupted_write(name) or (interrupted_upload(name) if uploads else None)
                if final_name and (
                    directory in (STATE_DIR, SAVED_FILES_DIR) or posixpath.join(directory, final_name) in ours
                ):
                    self._host.remove(posixpath.join(directory, name))

    def _append(self, entries: Sequence[dict[str, Any]]) -> None:
        self._host.append(PATH, _lines(entries), 0o600)


def _lines(entries: Sequence[dict[str, Any]]) -> bytes:
    return b"".join(json.dumps(entry).encode() + b"\n" for entry in entries)


def _with_time(entry: Mapping[str, Any]) -> dict[str, Any]:
    return {"at": datetime.now(UTC).isoformat(timespec="milliseconds"), **entry}
