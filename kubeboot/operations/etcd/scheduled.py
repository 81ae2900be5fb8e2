"""Lists and checks the scheduled etcd snapshots on this machine, and takes one on demand."""

from __future__ import annotations

import dataclasses
import datetime
import os
from pathlib import Path

from kubeboot.base import errors, unknown, waiting
from kubeboot.cluster.etcd import local
from kubeboot.components.etcd import saved_snapshots, snapshots
from kubeboot.config import cron
from kubeboot.config.spec import Snapshots
from kubeboot.host import batch_reads
from kubeboot.host.api import CommandFailed, HostTarget, HostView
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.kube.etcd import etcd_snapshot

LATEST = "latest"
_TOLERANCE = datetime.timedelta(hours=1)
"""How late the newest snapshot may be: a large database takes a while."""
_LONGEST_RUN = 3 * 3600.0 + 120.0
"""Seconds. systemd stops the service after three hours."""
_ERROR = "error: "
"""The prefix of the snapshot script's error messages."""


@dataclasses.dataclass(frozen=True)
class ScheduledSnapshot:
    """A scheduled snapshot. `revision` is None if the file is damaged."""

    name: str
    path: str
    time: datetime.datetime
    size: int
    revision: int | None


@dataclasses.dataclass(frozen=True)
class SnapshotList:
    """All snapshots of this machine, newest first."""

    directory: str
    snapshots: tuple[ScheduledSnapshot, ...]


@dataclasses.dataclass(frozen=True)
class SnapshotStatus:
    """The newest snapshot, if there is one. `problem` explains why later snapshots may be missing."""

    directory: str
    name: str | None = None
    time: datetime.datetime | None = None
    problem: str | None = None
    failed: bool = False
    """Whether the last run failed. If not, `problem` reports the age of the snapshot."""


def list_snapshots() -> SnapshotList:
    """List the snapshots. Raise PreflightFailed without root or without an etcd member."""
    host = LocalView()
    local.find_local_member(host)
    directory = _settings(host).directory
    saved = saved_snapshots.list_snapshots(host, directory)
    return SnapshotList(directory, tuple(_read(host, directory, snapshot) for snapshot in saved))


def _read(host: HostView, directory: str, saved: saved_snapshots.SavedSnapshot) -> ScheduledSnapshot:
    path = f"{directory}/{saved.name}"
    stat = host.stat(path)
    try:
        revision = etcd_snapshot.read(path).revision
    except (OSError, etcd_snapshot.InvalidDatabase):
        revision = None
    return ScheduledSnapshot(saved.name, path, saved.time, stat.size if stat else 0, revision)


def _settings(host: HostView) -> Snapshots:
    spec = saved_snapshots.find_spec(host)
    return spec.etcd.snapshots if spec is not None else Snapshots()


def find_path(host: HostView, text: str) -> str:
    """Return the absolute path for a file, for the name of a scheduled snapshot, or for `latest`.

    A file of that name in the current directory takes precedence.
    """
    path = str(Path(text).absolute())
    if "/" in text or os.path.lexists(path):
        return path
    if text == LATEST:
        local.find_local_member(host)
    elif host.facts().uid != 0:
        return path
    directory = _settings(host).directory
    saved = saved_snapshots.list_snapshots(host, directory)
    if text == LATEST and not saved:
        raise errors.KubebootError(
            f"there is no snapshot in {directory}",
            hint="specify a snapshot file, or run `kubeboot etcd snapshot list` on another etcd machine",
            reason="KB_SNAPSHOT",
        )
    found = (f"{directory}/{snapshot.name}" for snapshot in saved if text in (LATEST, snapshot.name))
    return next(found, path)


def save_now(host: HostTarget | None = None) -> str:
    """Run the snapshot service and return the new snapshot's path. Raise KubebootError if it fails."""
    host = host or LocalHost(LocalView().name)
    _require_timer(host)
    directory = _settings(host).directory
    before = saved_snapshots.list_snapshots(host, directory)
    # The unit's state gives more detail than these errors.
    unknown.attempt(lambda: host.start(snapshots.SERVICE), errors.TimedOut, CommandFailed)
    waiting.until(
        lambda: (
            waiting.NotYet("it is running") if host.unit(snapshots.SERVICE).active == "activating" else None
        ),
        snapshots.SERVICE,
        _LONGEST_RUN,
        hint=f"see `journalctl -u {snapshots.SERVICE}`",
        interval=1.0,
    )
    new = (each for each in saved_snapshots.list_snapshots(host, directory) if each not in before)
    path, problem = next((f"{directory}/{each.name}" for each in new), None), _failure(host)
    if path and not problem:
        return path
    problem = problem or f"{snapshots.SERVICE} left no new snapshot in {directory}"
    raise errors.KubebootError(
        f"{problem}; {path} is saved" if path else problem,
        hint=f"see `journalctl -u {snapshots.SERVICE}`, then run the same command again",
        reason="KB_SNAPSHOT_FAILED",
    )


def preview() -> tuple[str, ...]:
    """Describe what `save_now` would change, or raise the error with which it would refuse."""
    host = LocalView()
    _require_timer(host)
    settings = _settings(host)
    age = f", or are older than {settings.max_age_days} days" if settings.max_age_days else ""
    copy = "an encrypted backup" if settings.recipients else "it"
    return (
        f"save a snapshot in {settings.directory}",
        *([f"upload {copy} to the S3 bucket {settings.s3.bucket}"] if settings.s3 else []),
        *([f"pass {copy} to etcd.snapshots.command"] if settings.command else []),
        f"delete this machine's scheduled snapshots that are not among the newest {settings.keep}{age}",
    )


def _require_timer(host: HostView) -> None:
    local.find_local_member(host)
    if host.unit(snapshots.TIMER).active != "active":
        raise errors.UsageProblem(
            "scheduled snapshots are not active on this machine",
            hint="specify a file: kubeboot etcd snapshot save FILE",
        )


def _failure(host: HostView) -> str | None:
    """Return why the last run failed; None if it did not."""
    if host.unit(snapshots.SERVICE).active != "failed":
        return None
    lines = host.journal_tail(snapshots.SERVICE, 40).splitlines()
    messages = [line.removeprefix(_ERROR) for line in lines if line.startswith(_ERROR)]
    return messages[-1] if messages else f"{snapshots.SERVICE} failed"


def read_status(host: HostView, at: datetime.datetime, cluster: str = "") -> SnapshotStatus | None:
    """Return the newest snapshot and its problem; None if snapshots are off or this user cannot see them.

    `cluster` is the UID of the running cluster. Snapshots of an earlier cluster are ignored.
    """
    try:
        spec = saved_snapshots.find_spec(host)
        if spec is None or not spec.etcd.snapshots.enabled:
            return None
        settings = spec.etcd.snapshots
        batch_reads.prefetch(
            host,
            lambda: host.unit(snapshots.TIMER),
            lambda: host.listdir(settings.directory),
            lambda: _failure(host),
        )
        if not host.unit(snapshots.TIMER).loaded:
            return None
        saved = saved_snapshots.list_snapshots(host, settings.directory)
        newest = next((one for one in saved if not cluster or cluster.startswith(one.cluster)), None)
        failure = _failure(host)
    except CommandFailed:
        return None
    if newest is None:
        return SnapshotStatus(settings.directory, problem=failure, failed=failure is not None)
    problem = failure or _age_problem(settings, newest, at)
    return SnapshotStatus(settings.directory, newest.name, newest.time, problem, failure is not None)


def _age_problem(
    settings: Snapshots, newest: saved_snapshots.SavedSnapshot, at: datetime.datetime
) -> str | None:
    pause = cron.longest_pause(cron.parse(settings.schedule))
    age = at - newest.time
    if age <= pause + _TOLERANCE:
        return None
    elapsed, interval = map(saved_snapshots.format_age, (age, pause))
    return f"it is {elapsed} old, but a snapshot is due every {interval}"
