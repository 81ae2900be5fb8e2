"""Packages that were installed, upgraded or removed after the journal recorded an undo."""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterator, Sequence

from kubeboot.components.other_software.claims import Claim, UndoList, narrow
from kubeboot.config import containerd
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.undo import (
    EmptyTree,
    RemovePath,
    RemoveTree,
    RestoreFile,
    RestoreLink,
    RestoreUnit,
    Undo,
)
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.host.model import PackagedFile
from kubeboot.kube.objects.names import shortened

_VENDOR_UNIT_DIRS = ("/usr/lib/systemd/system", "/lib/systemd/system", "/usr/local/lib/systemd/system")
_DECLINED = (".dpkg-dist", ".rpmnew")
"""Suffixes of a package's configuration file that was not installed because the path existed."""
_UNPACKED = ".dpkg-new"
"""The suffix of such a file while dpkg's prompt about it is unanswered."""
_HEADER = b"# Written by kubeboot"


def has_vendor_unit(host: HostView, unit: str) -> bool:
    """Return whether the unit exists even without its file in /etc."""
    return any(host.stats(tuple(f"{directory}/{unit}" for directory in _VENDOR_UNIT_DIRS)).values())


def without_removed(host: HostView, undo_list: UndoList) -> UndoList:
    """Return the undos, except those that would restore a unit or file of software that has been removed.

    kubeboot's own unit of that name is disabled first, while its file still exists.
    """
    undos = {undo for _, undo in undo_list}
    gone = {undo.unit for undo in undos if isinstance(undo, RestoreUnit) and _is_gone(host, undo, undos)}
    first: list[tuple[str, Undo]] = []
    rest: list[tuple[str, Undo]] = []
    for step, undo in undo_list:
        if isinstance(undo, RestoreUnit) and undo.unit in gone:
            first.append((step, RestoreUnit(undo.unit, active=False, enabled=False)))
        elif not (isinstance(undo, RestoreFile | RestoreLink) and _is_purged(host, undo.path, gone)):
            rest.append((step, undo))
    return (*first, *rest)


def _is_gone(host: HostView, undo: RestoreUnit, undos: Collection[Undo]) -> bool:
    path = f"/etc/systemd/system/{undo.unit}"
    is_saved = any(isinstance(each, RestoreFile | RestoreLink) and each.path == path for each in undos)
    if is_saved or not (undo.active or undo.enabled):
        return False
    if RemovePath(path) in undos:
        return not has_vendor_unit(host, undo.unit)
    return not host.unit(undo.unit).loaded


def _is_purged(host: HostView, path: str, gone_units: Collection[str]) -> bool:
    if path == containerd.CONFIG:
        return containerd.UNIT in gone_units and host.stat(path) is None
    return host.stat(posixpath.dirname(path)) is None


def read_files(host: HostView, undos: Sequence[Undo]) -> tuple[PackagedFile, ...]:
    """Return the files and directories of packages that the undos would remove or replace."""
    kinds = (RemovePath, RestoreFile, RestoreLink, RemoveTree, EmptyTree)
    paths = tuple(undo.path for undo in undos if isinstance(undo, kinds))
    return host.packaged_files(paths) if paths else ()


def find_declined(host: HostView, files: Sequence[PackagedFile], undos: Sequence[Undo]) -> dict[str, str]:
    """Return the packages' versions of files that kubeboot created first, by their destination path."""
    return {
        file.path: file.path + suffix
        for file in files
        if RemovePath(file.path) in undos and _has_our_content(host, file)
        for suffix in _DECLINED
        if host.stat(file.path + suffix)
    }


def _has_our_content(host: HostView, file: PackagedFile) -> bool:
    """Return whether the file is kubeboot's. config.toml is often edited, so its header identifies it."""
    if file.is_modified and file.path == containerd.CONFIG:
        return (host.read(file.path) or _HEADER).startswith(_HEADER)
    return file.is_modified


def find_claims(host: HostView, files: Sequence[PackagedFile], undos: Sequence[Undo]) -> Iterator[Claim]:
    """Yield one claim for each package that the undos would damage."""
    for package in sorted({file.package for file in files}):
        paths = [
            path
            for file in files
            if file.package == package
            for path in _owned_paths(host, file, undos)
            if any(narrow(undo, {path}) != narrow(undo, ()) for undo in undos)
        ]
        if paths:
            yield Claim(
                f"files of the package {package} are kept: {shortened(sorted(paths))}", frozenset(paths)
            )


def _owned_paths(host: HostView, file: PackagedFile, undos: Sequence[Undo]) -> Iterator[str]:
    beside = host.stats((file.path, *(file.path + suffix for suffix in (*_DECLINED, _UNPACKED))))
    yield from (path for path, found in beside.items() if found and path != file.path)
    stat = beside[file.path]
    if stat is None:
        return
    is_written = any(
        isinstance(undo, RemovePath | RestoreFile | RestoreLink) and undo.path == file.path for undo in undos
    )
    if stat.kind == "dir":
        yield f"{file.path}/"
    elif not (is_written and _has_our_content(host, file)):
        yield file.path


class InstallDeclined(Step):
    """Replaces kubeboot's version of a file with the package's version."""

    path: str
    source: str

    def check(self, view: View, values: Values) -> Check:
        return Drift(f"move {self.source} to {self.path}", "change") if view.host.stat(self.source) else Ok()

    def apply(self, target: Target, values: Values) -> None:
        if target.host.stat(self.source):
            target.host.remove(self.path)
            target.host.rename(self.source, self.path)
