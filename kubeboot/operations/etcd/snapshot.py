"""`kubeboot etcd snapshot save` and `status`."""

from __future__ import annotations

import errno
import hashlib
import os
import stat
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from kubeboot.artifacts.cache import file_sha256
from kubeboot.base import errors, retries, unknown, user_files
from kubeboot.cluster.etcd import local
from kubeboot.cluster.options import EtcdSnapshot
from kubeboot.engine.events import Emit, Notice
from kubeboot.host import files
from kubeboot.host.api import CommandFailed
from kubeboot.host.local import LocalView
from kubeboot.kube.etcd import etcd_snapshot, stored_objects
from kubeboot.kube.etcd.etcd_api import EtcdUnavailable, Member, knows_leader
from kubeboot.kube.etcd.etcd_client import Client
from kubeboot.kube.etcd.stored_objects import StoredCluster
from kubeboot.pki import age

_MODE = 0o600


def save(file: str, emit: Emit, *, force: bool) -> EtcdSnapshot:
    """Save a snapshot from the first member that responds, starting with the local member.

    The file is only created when the snapshot is complete. `force`: overwrite an existing file.
    """
    path, etcd, server = _prepare(file, emit, force=force)

    def download() -> None:
        with etcd.snapshot(server) as chunks:
            files.replace(path, verified_chunks(chunks), _MODE, None)

    try:
        retries.record_response(server)
        retries.call(download, server)
    except CommandFailed as error:
        raise _write_error(error) from error
    return status(path, server)


def preview(file: str, emit: Emit, *, force: bool) -> tuple[str, ...]:
    """Describe what `save` would change, or raise the error with which it would refuse."""
    path, _, server = _prepare(file, emit, force=force)
    try:
        with files.wrap_os_errors(path):
            user_files.check_writable(path, parents=True)
    except CommandFailed as error:
        raise _write_error(error) from error
    return (f"{user_files.describe_write(path)} with a snapshot from {server}",)


def _prepare(file: str, emit: Emit, *, force: bool) -> tuple[str, Client, str]:
    """Return the snapshot's absolute path, the client, and the URL of the member that provides it."""
    path = str(Path(file).absolute())
    require_writable(path, force)
    host = LocalView()
    member, etcd = local.find_local_member(host), local.connect(host)
    return path, etcd, _server(etcd, member.client_url, emit)


def status(path: str, server: str = "") -> EtcdSnapshot:
    """Describe a snapshot. Raise KubebootError (KB_SNAPSHOT) if the file is invalid or damaged."""
    try:
        problem = etcd_snapshot.checksum_problem(path)
        if problem is not None:
            _refuse_backup(path)
            raise etcd_snapshot.snapshot_error(path, problem)
        snapshot = etcd_snapshot.read(path)
    except OSError as error:
        raise etcd_snapshot.snapshot_error(path, (error.strerror or str(error)).lower()) from error
    except etcd_snapshot.InvalidDatabase as error:
        raise etcd_snapshot.snapshot_error(path, str(error)) from error
    names = tuple(member.label for member in snapshot.members)
    return EtcdSnapshot(path, file_sha256(Path(path)), snapshot.revision, snapshot.size, names, server)


def _refuse_backup(path: str) -> None:
    if Path(path).is_file() and age.is_encrypted(user_files.read_part(path, 100)):
        raise errors.KubebootError(
            f"{path} is an encrypted backup, not a plain snapshot",
            hint="`kubeboot restore FILE` restores it on empty machines, and `kubeboot backup extract FILE "
            "etcd.db` extracts its snapshot",
            reason="KB_SNAPSHOT",
        )


def read_cluster(path: str) -> tuple[StoredCluster, tuple[Member, ...]]:
    """Return a snapshot's Kubernetes cluster and etcd members. Raise KB_SNAPSHOT if it is damaged."""
    try:
        return stored_objects.read_cluster(etcd_snapshot.read_values(path)), etcd_snapshot.read(path).members
    except ValueError as error:
        raise etcd_snapshot.snapshot_error(path, str(error)) from error


def verified_chunks(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Yield the chunks of a snapshot. Raise KubebootError at the end if its checksum does not match."""
    digest, tail = hashlib.sha256(), b""
    for chunk in chunks:
        tail += chunk
        data, tail = tail[: -etcd_snapshot.CHECKSUM_SIZE], tail[-etcd_snapshot.CHECKSUM_SIZE :]
        digest.update(data)
        yield data
    if digest.digest() != tail:
        raise errors.KubebootError(
            "the snapshot is not complete: its checksum does not match",
            hint="run the same command again; nothing was written",
            reason="KB_SNAPSHOT",
        )
    yield tail


def _server(etcd: Client, own_url: str, emit: Emit) -> str:
    """Return the URL of the first member that responds. One without a leader has older, but valid, data."""
    members = unknown.attempt(etcd.stored_members, EtcdUnavailable)
    urls = () if isinstance(members, unknown.Unknown) else (url for m in members for url in m.client_urls[:1])
    answers: dict[str, Mapping[str, Any]] = {}

    def problem_of(url: str) -> str | None:
        answer = unknown.attempt(lambda: etcd.status(url))
        if isinstance(answer, unknown.Unknown):
            return answer.why
        answers[url] = answer
        return None

    if isinstance(url := retries.first(dict.fromkeys((own_url, *urls)), problem_of), str):
        if not knows_leader(answers[url]):
            emit(Notice("warning", f"{url} has no leader: the snapshot may lack the latest changes"))
        return url
    raise EtcdUnavailable(
        "no etcd member responds, so a snapshot cannot be taken",
        hint="if etcd has lost quorum, run `kubeboot etcd recover`, which keeps a copy of the data",
    )


def require_writable(path: str, force: bool) -> None:
    """Raise UsageProblem if the path exists, unless it is a regular file and `force` is set."""
    try:
        entry = os.lstat(path)
    except FileNotFoundError:
        return
    except OSError as error:
        hint = "specify a file in a directory that this user can write to, or run the command with sudo"
        raise errors.UsageProblem(f"{path}: {(error.strerror or '').lower()}", hint=hint) from None
    if not stat.S_ISREG(entry.st_mode):
        raise errors.UsageProblem(f"{path} is not a regular file", hint="specify another file")
    if not force:
        raise errors.UsageProblem(
            f"{path} already exists", hint="specify another file, or overwrite this one with --force"
        )


def _write_error(error: CommandFailed) -> errors.KubebootError:
    is_full = error.__cause__ is not None and getattr(error.__cause__, "errno", 0) in (
        errno.ENOSPC,
        errno.EDQUOT,
    )
    hint = "free some space, or specify a file on another disk" if is_full else "specify a writable file"
    return errors.KubebootError(
        f"{error.message}; nothing was written", hint=hint, reason="KB_DISK" if is_full else "KB_OUTPUT"
    )
