"""Intercepts every write of a step, to copy and report a manual edit before it is overwritten."""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
from collections.abc import Callable, Iterable, Iterator
from typing import cast

from kubeboot import render
from kubeboot.engine.edits import detect, fingerprints
from kubeboot.engine.journal import DIR_MODE, STATE_DIR, Journal, Version
from kubeboot.engine.step import Drift, Target
from kubeboot.host.api import HostTarget, HostView
from kubeboot.kube.clients.api import Api, Object, describe_object

COPIES_DIR = f"{STATE_DIR}/edits"
_COPY_MODE = 0o600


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
            data = render.dump(live).encode()
            copy = self._copy_path(describe_object(wanted), hashlib.sha256(data).hexdigest())
            self.host.write(copy, data, _COPY_MODE)
            self._report(edit, f"{copy} on {self.host.name}")

    def keep_file(self, path: str, new: Version | None = None, data: bytes | None = None) -> None:
        """Copy and report a file, if it has an edit that the new version lacks."""
        edit = None
        if written := self.journal.written.get(path):
            edit = detect.in_file(self.host, path, written, new)
        elif data is not None and self.journal.was_changed_earlier(path):
            edit = detect.in_unrecorded_file(self.host, path, data)
        if edit is not None:
            self._report(edit, self._copy_file(path) if edit.has_content else "")

    @contextlib.contextmanager
    def replacing(self, path: str, new: Version, data: bytes | None = None) -> Iterator[None]:
        """Wrap a write. Both versions are recorded meanwhile, because a crash may leave either of them."""
        self.keep_file(path, new, data)
        if not fingerprints.is_tracked(path) or self._is_restored_edit(path, data):
            yield
            return
        if (written := self.journal.written.get(path)) and new not in written:
            self.journal.record_written(path, *written, new)
            self.journal.flush()
        yield
        self.journal.record_written(path, new)

    def _is_restored_edit(self, path: str, data: bytes | None) -> bool:
        """Return whether a rollback or restart is restoring an edited file, which stays marked as edited."""
        if data is None or path not in self.journal.written:
            return False
        return self.host.stat(_copy_name(path, hashlib.sha256(data).hexdigest())) is not None

    def _copy_file(self, path: str) -> str:
        sha256 = self.host.sha256(path) or ""
        copy = self._copy_path(path, sha256)
        self.host.copy_file(path, copy, sha256, _COPY_MODE)
        return copy

    def _copy_path(self, subject: str, sha256: str) -> str:
        self.host.mkdir(COPIES_DIR, DIR_MODE)
        return _copy_name(subject, sha256)

    def _report(self, edit: detect.Edit, copy: str) -> None:
        kept = f"; a copy was saved as {copy}" if copy else ""
        if edit.needs_warning:
            self.warn(f"{edit.description}, and this run overwrites it{kept}; {edit.advice}")


def _copy_name(subject: str, sha256: str) -> str:
    name = subject.strip("/").replace("/", "_").replace(" ", "_")
    return f"{COPIES_DIR}/{name[-200:]}.{sha256[:8]}"


class _GuardedHost:
    def __init__(self, host: HostTarget, guard: EditGuard) -> None:
        self._host = host
        self._guard = guard

    def __getattr__(self, name: str) -> object:
        return getattr(self._host, name)

    def write(self, path: str, data: bytes, mode: int = 0o644, owner: str = "root:root") -> None:
        with self._guard.replacing(path, Version(fingerprints.of_content(path, data), mode), data):
            self._host.write(path, data, mode, owner)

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

    def remove(self, path: str) -> None:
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
