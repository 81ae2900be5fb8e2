"""The etcd snapshot that an upgrade saves and verifies before it changes the first member."""

from __future__ import annotations

import posixpath
from collections.abc import Sequence
from typing import ClassVar

from kubeboot.base import errors, waiting
from kubeboot.components.etcd import own_snapshots
from kubeboot.components.etcd.local_member import LocalMember
from kubeboot.components.etcd.stacked_etcd import CERTIFICATES
from kubeboot.engine.step import Blocked, Check, Drift, Step, Target, View
from kubeboot.engine.undo import RemovePath, Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import HostTarget, HostView
from kubeboot.host.model import CONTAINER_PREFIX, StandaloneContainer
from kubeboot.kube.etcd.etcd_api import CLIENT_PORT
from kubeboot.pki import addresses
from kubeboot.pki.addresses import loopback

_CONTAINER = f"{CONTAINER_PREFIX}etcd-save"
_UNFINISHED = ".before-upgrade.db"
_MOUNTED = "/snapshots"
_CREDENTIALS = ("ca.crt", "healthcheck-client.crt", "healthcheck-client.key")
_TIMEOUT = "30m"
"""For a large database on a slow disk."""
_LONGEST = 35 * 60.0
"""Seconds for a program, which should report its own timeout first."""


def needed_bytes(host: HostView, member: LocalMember) -> int:
    """Return the free space that a snapshot needs, allowing for growth of the database."""
    database = host.stat(member.database)
    return 2 * database.size if database else 0


def describe_lack(directory: str, free: int, needed: int) -> str:
    """Return the message for a disk that has too little space for the snapshot."""
    return f"{directory} has {free >> 20} MiB free, but an etcd snapshot needs {needed >> 20} MiB"


def _on_host(argument: str, mounts: Sequence[tuple[str, str, str]]) -> str:
    """Return the argument with a container path replaced by the corresponding host path."""
    flag, equals, value = argument.rpartition("=")
    for source, destination, _ in mounts:
        if value.startswith(destination):
            return f"{flag}{equals}{source}{value.removeprefix(destination)}"
    return argument


class SaveData(Step):
    """Saves a snapshot of this machine's member, and deletes those that earlier upgrades have recorded."""

    member: LocalMember
    directory: str
    version: str
    """The target Kubernetes version of the upgrade."""
    goal: str = ""
    """The last version of a multi-minor upgrade."""
    converges: ClassVar[bool] = False

    def check(self, view: View, values: Values) -> Check:
        free, needed = view.host.free_bytes(self.directory), needed_bytes(view.host, self.member)
        if free < needed:
            return Blocked(
                describe_lack(self.directory, free, needed),
                hint="free up disk space there, then run the same command again",
                reason="KB_DISK",
            )
        existing = own_snapshots.read(view.host, self.directory)
        return Drift(f"save etcd's data in {existing.describe(self.version)}")

    def undo(self, view: View) -> Sequence[Undo]:
        """Remove the record, and the files that an interrupted run may leave. The snapshot is kept."""
        return tuple(map(RemovePath, (*self._unfinished, own_snapshots.UPGRADES)))

    @property
    def _unfinished(self) -> tuple[str, str]:
        return f"{self.directory}/{_UNFINISHED}", f"{self.directory}/{_UNFINISHED}.part"

    def apply(self, target: Target, values: Values) -> None:
        unfinished = self._unfinished[0]
        save(target.host, self.member, unfinished, "no etcd member is upgraded without a snapshot")
        own_snapshots.keep(target.host, unfinished, self.directory, self.version, self.goal or self.version)


def save(host: HostTarget, member: LocalMember, path: str, consequence: str) -> None:
    """Save and verify a snapshot of the running member. `consequence` completes the message of an error."""
    directory, name = posixpath.split(path)
    credentials = ((f"{CERTIFICATES}/{file}", f"/{file}", "ro") for file in _CREDENTIALS)
    mounts = ((directory, _MOUNTED, "rw"), *credentials)

    def run(*command: str) -> str:
        return run_to_end(host, member, StandaloneContainer(_CONTAINER, member.image, command, mounts))

    for left in (path, f"{path}.part"):
        host.remove(left)
    log = run("etcdctl", *_access(member), "snapshot", "save", f"{_MOUNTED}/{name}")
    if host.stat(path) is None:
        raise _error(f"the etcd snapshot could not be saved; {consequence}", log)
    log = run("etcdutl", "snapshot", "status", f"{_MOUNTED}/{name}", "--write-out=json")
    if '"revision":' not in log:
        host.remove(path)
        raise _error(f"the etcd snapshot is damaged; {consequence}", log)


def _access(member: LocalMember) -> tuple[str, ...]:
    server = addresses.url(loopback(member.address), CLIENT_PORT)
    files = (f"--{flag}=/{name}" for flag, name in zip(("cacert", "cert", "key"), _CREDENTIALS, strict=True))
    return (f"--endpoints={server}", *files, f"--command-timeout={_TIMEOUT}")


def _error(message: str, log: str) -> errors.KubebootError:
    return errors.KubebootError(
        message,
        hint="`kubeboot etcd status` shows the members; fix the cause, then run the same command again",
        reason="KB_SNAPSHOT_FAILED",
        output=log,
    )


def run_to_end(host: HostTarget, member: LocalMember, container: StandaloneContainer) -> str:
    """Run a container of the member's image to completion, remove it, and return its output.

    With an external runtime, the program runs without a container.
    """
    if host.cri_socket():
        argv = tuple(_on_host(word, container.mounts) for word in container.command)
        return host.run_etcd_tool(member.database, argv)
    host.remove(container.log)
    host.start_container(container)

    def ended() -> waiting.NotYet | None:
        return (
            waiting.NotYet("it is still running") if any(map(container.contains, host.processes())) else None
        )

    try:
        waiting.until(
            ended, f"{container.command[0]} to finish", _LONGEST, interval=0.5, report=waiting.silently
        )
        log = (host.read(container.log) or b"").decode(errors="replace")
    finally:
        host.remove_container(container.id)
    host.remove(container.log)
    return log
