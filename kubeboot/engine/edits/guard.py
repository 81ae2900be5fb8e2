"""Intercepts every write of a step, to copy and report a manual edit before it is overwritten."""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import json
from collections.abc import Callable, Collection, Container, Iterable, Iterator
from typing import cast

from kubeboot.base import yaml_text
from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.engine.edits import detect, fingerprints
from kubeboot.engine.journal import DIR_MODE, STATE_DIR, Journal, Version
from kubeboot.engine.step import Drift, Target
from kubeboot.host.api import HostTarget, HostView
from kubeboot.kube.clients.api import Api, Object, describe_object
from kubeboot.kube.objects import edited_fields
from kubeboot.migrations import unrecorded_files

COPIES_DIR = f"{STATE_DIR}/edits"
MAX_COPIES = 5
"""How many different edits of each file or object are kept."""
_COPY_MODE = 0o600
_PAUSED = "paused"
"""The suffix of an edited manifest's copy while its static pod is paused."""


@dataclasses.dataclass(frozen=True)
class EditGuard:
    """Protects the edits on one machine, and in the objects that are applied through it."""

    host: HostTarget
    journal: Journal
    warn: Callable[[str], None]

    def wrap(self, target: Target) -> Target:
        """Return the guarded target for a step's `apply`."""
        host, api = _GuardedHost(target.host, self), _RecordingApi(target.api, self.journal)
        return Target(cast(HostTarget, host), cast(Api, api), target.etcd)

    def record_unchanged(self, host: HostView, path: str) -> None:
        """Record an up-to-date file, if the run that wrote it left no record."""
        if self.journal.written.get(path) or not fingerprints.is_tracked(path):
            return
        if (stat := host.stat(path)) is not None and stat.kind == "file":
            self.journal.record_written(path, Version(fingerprints.of_file(host, path), stat.mode))

    def keep_object(self, drift: Drift) -> None:
        """Copy and report a step's object, if applying it would overwrite an edit."""
        edit = detect.in_object(drift, self.journal.written)
        if edit is not None and drift.objects is not None:
            live, wanted = drift.objects
            copy = self._reserve_copy(describe_object(wanted), _hash_edit(live, wanted))
            self.host.write(copy, yaml_text.dump(live).encode(), _COPY_MODE)
            self._report(edit, f"{copy} on {self.host.name}")

    def keep_file(
        self, path: str, new: Version | None = None, data: bytes | None = None, copies: Collection[str] = ()
    ) -> None:
        """Copy and report a file, if it has an edit that the new version lacks.

        `copies`: the step has written these copies, and explains itself why it replaces their originals.
        """
        edit = None
        if written := self.journal.written.get(path):
            edit = detect.in_file(self.host, path, written, new)
        elif data is not None and self.journal.was_changed_earlier(path):
            edit = unrecorded_files.find_edit(self.host, path, data)
        if edit is not None and not (copies and _copy_name(path, self.host.sha256(path) or "") in copies):
            self._report(edit, self._copy_file(path, path) if edit.has_content else "")

    def pause(self, path: str, saved: Container[bytes]) -> bool:
        """Return whether a step removes an edited manifest that it has `saved` elsewhere, to pause the pod.

        The edit is then not lost yet. The next write of the manifest either restores or overwrites it.
        """
        written = self.journal.written.get(path) if _is_manifest(path) else None
        if not written or (data := self.host.read(path) or b"") not in saved:
            return False
        if fingerprints.of_content(path, data) in {version.fingerprint for version in written}:
            return False
        self.host.mkdir(COPIES_DIR, DIR_MODE)
        self.host.write(_copy_name(path, _PAUSED), data, _COPY_MODE)
        return True

    @contextlib.contextmanager
    def replacing(
        self, path: str, new: Version, data: bytes | None = None, copies: Collection[str] = ()
    ) -> Iterator[None]:
        """Wrap a write. Both versions are recorded meanwhile, because a crash may leave either of them."""
        self.keep_file(path, new, data, copies)
        written = self.journal.written.get(path)
        paused = self.host.read(_copy_name(path, _PAUSED)) if written and _is_manifest(path) else None
        if paused and paused != data and self.host.stat(path) is None:
            self._report(detect.of_content(path), self._copy_file(path, _copy_name(path, _PAUSED)))
        is_edit = bool(paused and paused == data) or self._is_restored_edit(path, data)
        is_recorded = fingerprints.is_tracked(path) and not is_edit
        if is_recorded and written and new not in written:
            self.journal.record_written(path, *written, new)
            self.journal.flush()
        yield
        if is_recorded:
            self.journal.record_written(path, new)
        if paused is not None:
            self.host.remove(_copy_name(path, _PAUSED))

    def _is_restored_edit(self, path: str, data: bytes | None) -> bool:
        """Return whether a rollback or restart is restoring an edited file, which stays marked as edited."""
        if data is None or path not in self.journal.written:
            return False
        return self.host.stat(_copy_name(path, hashlib.sha256(data).hexdigest())) is not None

    def _copy_file(self, subject: str, path: str) -> str:
        sha256 = self.host.sha256(path) or ""
        copy = self._reserve_copy(subject, sha256)
        self.host.copy_file(path, copy, sha256, _COPY_MODE)
        return copy

    def _reserve_copy(self, subject: str, sha256: str) -> str:
        """Record a copy and return its path. The oldest recorded copies are deleted to make room."""
        record, new = f"copies of {subject}", Version(sha256[:8])
        copies = (*(each for each in self.journal.written.get(record, ()) if each != new), new)
        for old in copies[:-MAX_COPIES]:
            self.host.remove(_copy_name(subject, old.fingerprint))
        self.journal.record_written(record, *copies[-MAX_COPIES:])
        self.host.mkdir(COPIES_DIR, DIR_MODE)
        return _copy_name(subject, sha256)

    def _report(self, edit: detect.Edit, copy: str) -> None:
        kept = f"; a copy was saved as {copy}" if copy else ""
        if edit.needs_warning:
            self.warn(f"{edit.description}, and this run overwrites it{kept}; {edit.advice}")


def _hash_edit(live: Object, wanted: Object) -> str:
    """Hash the values that are overwritten. A Secret's UID keeps a weak password from being guessed."""
    replaced = edited_fields.replaced_part(live, wanted, edited_fields.find(live, wanted))
    salt = live["metadata"].get("uid") if wanted["kind"] == "Secret" else None
    return hashlib.sha256(json.dumps([replaced, salt], sort_keys=True, default=str).encode()).hexdigest()


def _is_manifest(path: str) -> bool:
    return path.startswith(f"{MANIFEST_DIR}/")


def copy_path(path: str, data: bytes) -> str:
    """Return where the copy of a file with this content is kept."""
    return _copy_name(path, hashlib.sha256(data).hexdigest())


def _copy_name(subject: str, sha256: str) -> str:
    name = subject.strip("/").replace("/", "_").replace(" ", "_")
    return f"{COPIES_DIR}/{name[-200:]}.{sha256[:8]}"


class _GuardedHost:
    def __init__(self, host: HostTarget, guard: EditGuard) -> None:
        self._host = host
        self._guard = guard
        self._saved: set[bytes] = set()
        self._copies: set[str] = set()

    def __getattr__(self, name: str) -> object:
        return getattr(self._host, name)

    def write(self, path: str, data: bytes, mode: int = 0o644, owner: str = "root:root") -> None:
        version = Version(fingerprints.of_content(path, data), mode)
        with self._guard.replacing(path, version, data, self._copies):
            self._host.write(path, data, mode, owner)
        self._saved.add(data)
        if path.startswith(f"{COPIES_DIR}/"):
            self._copies.add(path)

    def put(self, path: str, chunks: Iterable[bytes], sha256: str, mode: int = 0o755) -> None:
        with self._guard.replacing(path, Version(sha256, mode)):
            self._host.put(path, chunks, sha256, mode)

    def copy_file(self, path: str, to: str, sha256: str, mode: int = 0o755) -> None:
        with self._guard.replacing(to, Version(sha256, mode)):
            self._host.copy_file(path, to, sha256, mode)

    def chmod(self, path: str, mode: int, owner: str = "root:root") -> None:
        if path in self._guard.journal.written:
            self._guard.keep_file(path, Version(fingerprints.of_file(self._guard.host, path), mode))
        self._host.chmod(path, mode, owner)

    def symlink(self, path: str, target: str) -> None:
        self._guard.keep_file(path)
        self._host.symlink(path, target)
        self._guard.journal.record_removed(path)

    def remove(self, path: str) -> None:
        if self._guard.pause(path, self._saved):
            self._host.remove(path)
            return
        self._guard.keep_file(path)
        self._host.remove(path)
        self._guard.journal.record_removed(path)

    def remove_tree(self, path: str) -> tuple[str, ...]:
        for file in self._guard.journal.written_below(path):
            self._guard.keep_file(file)
        left = self._host.remove_tree(path)
        self._guard.journal.record_removed(path)
        return left


class _RecordingApi:
    def __init__(self, api: Api, journal: Journal) -> None:
        self._api = api
        self._journal = journal

    def __getattr__(self, name: str) -> object:
        return getattr(self._api, name)

    def apply(self, obj: Object) -> Object:
        """Secrets are not recorded: a weak password could be guessed from the fingerprint."""
        live = self._api.apply(obj)
        if obj["kind"] != "Secret":
            self._journal.record_written(describe_object(obj), Version(fingerprints.of_object(obj, live)))
        return live
