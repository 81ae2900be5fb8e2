"""Scheduled etcd snapshots: a systemd timer and a script on each machine with a member.

The script needs neither the Kubernetes API nor kubeboot, so it works even when the cluster is down.
"""

from __future__ import annotations

import dataclasses
import ipaddress
import shlex
from collections.abc import Iterable, Sequence
from typing import cast
from urllib.parse import urlsplit

from kubeboot.base import templating
from kubeboot.base.quoting import arg
from kubeboot.components.backup import archive, key_copy, restore_steps, saved_files
from kubeboot.components.etcd import own_snapshots
from kubeboot.components.etcd.saved_snapshots import UNFINISHED
from kubeboot.config import cron, destinations
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, ObjectStore, Snapshots
from kubeboot.engine.step import Blocked, Check, CheckOnly, Drift, Ok, Step, StepRef, Target, Undecided, View
from kubeboot.engine.undo import RemoveDir, RemovePath, RestoreMode, Undo
from kubeboot.engine.values import Values
from kubeboot.host.cri.commands import ETCD_TOOL
from kubeboot.host.model import CONTAINER_PREFIX
from kubeboot.host.shell import lock_files
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.etcd.etcd_api import CLIENT_PORT
from kubeboot.pki import addresses
from kubeboot.pki.addresses import loopback
from kubeboot.steps import files, units
from kubeboot.steps.node_service import NodeService
from kubeboot.steps.restarts import INPUTS_ANNOTATION

SCRIPT = "/usr/local/lib/kubeboot/etcd-snapshot"
SERVICE = "kubeboot-etcd-snapshot.service"
TIMER = "kubeboot-etcd-snapshot.timer"
TIMER_STEP = "snapshots/timer"
_SNAPSHOTS = NodeService(
    purpose="saves etcd snapshots",
    script=SCRIPT,
    service=SERVICE,
    trigger=TIMER,
    script_step="snapshots/script",
    service_step="snapshots/service",
    trigger_step="snapshots/timer-file",
    start_step=TIMER_STEP,
)
_STAMP = f"/var/lib/systemd/timers/stamp-{TIMER}"
"""systemd's record of the timer's last run, which it uses to catch up on a missed run."""
_MINUTES_APART = 3
_MODE = 0o600


def script(spec: ClusterSpec, node: NodeSettings) -> str:
    """Return the script that the timer runs."""
    snapshots = spec.etcd.snapshots
    return templating.template(
        "etcd/snapshot.sh.j2",
        directory=shlex.quote(snapshots.directory),
        data_dir=shlex.quote(spec.etcd.data_dir.rstrip("/")),
        keep=snapshots.keep,
        days=snapshots.max_age_days,
        endpoint=shlex.quote(addresses.url(loopback(node.address), CLIENT_PORT)),
        service=SERVICE,
        is_held=lock_files.IS_HELD,
        container=f"{CONTAINER_PREFIX}etcd-snapshot",
        etcd_tool=ETCD_TOOL if node.cri_socket else "",
        machine=node.name,
        record=own_snapshots.SCHEDULED,
        unfinished=_unfinished(node.name),
        s3=_server(snapshots.s3, node) if snapshots.s3 is not None else None,
        command=shlex.quote(snapshots.command) if snapshots.command else "",
        backup=_backup(spec, node) if snapshots.recipients else None,
    )


def _backup(spec: ClusterSpec, node: NodeSettings) -> dict[str, object]:
    """Return the script's values for full backups. A dedicated etcd machine relies on `backup.key_copy`."""
    required = saved_files.required(spec) if node.role == "control_plane" else ()
    patterns = (*saved_files.PATTERNS, saved_files.MANIFESTS) if node.role == "control_plane" else ()
    return {
        "required": tuple(map(shlex.quote, required)),
        "expected": shlex.join(saved_files.ca_keys(spec) if required else ()),
        "inputs_annotation": INPUTS_ANNOTATION,
        "files": " ".join((shlex.join((*required, *saved_files.optional(spec, node))), *patterns)),
        "max_bytes": archive.MAX_FILE_BYTES,
        "key_copy": "" if required else f"/configmaps/{KUBE_SYSTEM}/{key_copy.NAME}",
        "manifest": shlex.quote(archive.manifest(node.name)),
        "recipients": " ".join(f"-r {shlex.quote(key)}" for key in spec.etcd.snapshots.recipients),
    }


def _unfinished(machine: str) -> str:
    return f".{machine}{UNFINISHED}"


def _server(store: ObjectStore, node: NodeSettings) -> dict[str, str]:
    """Return the script's values for the S3-compatible server. `host` is signed as curl sends it."""
    path = "/" + "/".join(filter(None, (store.bucket, store.folder, node.name)))
    host = urlsplit(store.endpoint).netloc.lower().removesuffix(":443")
    return {
        "url": shlex.quote(f"https://{host}{path}"),
        "host": shlex.quote(host),
        "path": shlex.quote(path),
        "region": shlex.quote(store.region),
        "credentials": shlex.quote(store.credentials_file),
        "ca": shlex.quote(store.ca_file) if store.ca_file else "",
    }


def calendar(snapshots: Snapshots, node: NodeSettings) -> Sequence[str]:
    """Return the timer's OnCalendar values. Machines with neighbouring addresses run a few minutes apart."""
    offset = int(ipaddress.ip_address(node.address)) % 10 * _MINUTES_APART
    return cron.to_calendar(cron.parse(snapshots.schedule), offset)


def steps(spec: ClusterSpec, node: NodeSettings, after: Iterable[StepRef]) -> tuple[Step, ...]:
    """Return the steps for the directory, the script and the timer, which starts after `after`."""
    if spec.etcd.external is not None:
        return ()
    snapshots = spec.etcd.snapshots
    if not snapshots.enabled:
        return (_SNAPSHOTS.disable_step(node.name),)
    directory = EnsureSnapshotDir(
        id="snapshots/directory",
        title="Create the etcd snapshot directory",
        on=node.name,
        path=snapshots.directory,
    )
    record = StartRecord(
        id="snapshots/record",
        title="Start the record of this machine's etcd snapshots",
        on=node.name,
        path=own_snapshots.SCHEDULED,
        data=b"",
        mode=_MODE,
    )
    write_script, *service = _SNAPSHOTS.triggered_steps(
        node.name,
        script(spec, node),
        {"variables": node.proxy_variables, "times": calendar(snapshots, node)},
        requires={"trees/", directory.id},
        after=after,
        kind=EnsureTimer,
    )
    write_script = dataclasses.replace(
        cast(files.EnsureFile, write_script),
        requires=write_script.requires | {record.id},
        mode=0o700 if snapshots.command else 0o755,
        secret=True,  # The command, or a former one, may have a password.
    )
    checks = (*_credentials(snapshots.s3, node), *_plain_copies(snapshots, node))
    return (*checks, directory, record, write_script, *service)


def _plain_copies(snapshots: Snapshots, node: NodeSettings) -> tuple[Step, ...]:
    fields = " and ".join(destinations.without_recipients(snapshots))
    if not fields:
        return ()
    title = "Check that copies of etcd snapshots can restore the cluster"
    return (ReportPlainCopies(id="snapshots/recipients", title=title, on=node.name, fields=fields),)


def _credentials(store: ObjectStore | None, node: NodeSettings) -> tuple[Step, ...]:
    if store is None or any(each.path == store.credentials_file for each in node.pools.files):
        return ()
    step = EnsurePrivateFile(
        id="snapshots/credentials",
        title="Check the S3 credentials for uploading etcd snapshots",
        on=node.name,
        path=store.credentials_file,
    )
    return (step,)


class ReportPlainCopies(CheckOnly):
    """Existing destinations keep getting their copies, because only the user can provide a key for them."""

    fields: str

    def check(self, view: View, values: Values) -> Check:
        return Undecided(
            message=f"snapshots are copied with {self.fields} but without recipients: {destinations.HARM}",
            hint=f"{destinations.FIX}; or set {self.fields} to null",
        )


class EnsureSnapshotDir(Step):
    """A directory for snapshots, which only root can read. An existing one keeps its mode.

    `reset` leaves the snapshots.
    """

    path: str

    def check(self, view: View, values: Values) -> Check:
        stat = view.host.stat(files.resolve_links(view.host, self.path))
        if stat is None:
            return Drift(f"create {self.path}/")
        if stat.kind != "dir":
            return Blocked(
                f"{self.path} is not a directory", f"move it away: mv {arg(self.path)} {arg(self.path)}.old"
            )
        return Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        path = files.resolve_links(view.host, self.path)
        directory = (
            (*files.undo_new_parents(view, path), RemoveDir(path)) if view.host.stat(path) is None else ()
        )
        return (*directory, *self.undo_without_change(view))

    def undo_without_change(self, view: View) -> Sequence[Undo]:
        """Return the records that remove the files which an interrupted run of the script may leave."""
        unfinished = f"{files.resolve_links(view.host, self.path)}/{_unfinished(self.on)}"
        return (RemovePath(unfinished), RemovePath(f"{unfinished}.part"))

    def apply(self, target: Target, values: Values) -> None:
        target.host.mkdir(files.resolve_links(target.host, self.path))


class StartRecord(files.EnsureFile):
    """A new machine starts with an empty record, so that it claims no snapshot that is already there.

    Where a script without a record has run, the new script takes over its snapshots. That does not apply
    to a restored machine, whose snapshots have the same names as those of the original cluster.
    """

    def exact_file(self) -> str | None:
        return None

    def check(self, view: View, values: Values) -> Check:
        takes_over = view.host.stat(SCRIPT) and not view.host.stat(restore_steps.STARTED)
        return Ok() if takes_over or view.host.stat(self.path) else Drift(f"create {self.path}")


class EnsurePrivateFile(Step):
    """A user-managed file that only root may read."""

    path: str

    def check(self, view: View, values: Values) -> Check:
        stat = view.host.stat(self.path)
        if stat is None or stat.kind == "dir":
            hint = "create it with the lines `aws_access_key_id = …` and `aws_secret_access_key = …`"
            return Blocked(
                f"the S3 credentials file {self.path} does not exist on this machine", hint, file=self.path
            )
        if stat.kind == "link":
            return Ok()
        mode_drift = files.describe_mode_drift(stat, stat.mode & _MODE, "root:root")
        return Drift(f"{self.path}: {mode_drift}", "change", no_impact=True) if mode_drift else Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        stat = view.host.stat(self.path)
        return (RestoreMode(self.path, stat.mode, f"{stat.uid}:{stat.gid}"),) if stat else ()

    def apply(self, target: Target, values: Values) -> None:
        target.host.chmod(self.path, _MODE)


class EnsureTimer(units.EnsureActive):
    """The timer is active. Undoing this step also removes the record of its last run."""

    def undo(self, view: View) -> Sequence[Undo]:
        return (RemovePath(_STAMP), *super().undo(view))
