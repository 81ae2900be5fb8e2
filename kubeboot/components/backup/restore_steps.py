"""The steps that only `kubeboot restore` has. Each can be interrupted anywhere and repeated."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence
from typing import IO, Literal

from kubeboot.base import errors
from kubeboot.components.backup import archive
from kubeboot.components.cluster import identity
from kubeboot.components.etcd import separate_log
from kubeboot.components.load_balancer import haproxy
from kubeboot.components.runtime.external_runtime.service import without_kubelet
from kubeboot.engine import journal
from kubeboot.engine.step import Check, Drift, Later, Ok, Step, Target, View
from kubeboot.engine.undo import RemoveTree, Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.host.model import EtcdRestore
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.etcd.etcd_api import NoEtcdMember
from kubeboot.kube.etcd.lease import LEASE
from kubeboot.kube.objects import configmaps
from kubeboot.kube.objects.cluster import kubelet_version
from kubeboot.pki import addresses
from kubeboot.steps import files, objects, restarts

STARTED = identity.RESTORED
"""On each machine that a restore sets up as a control plane or etcd member: the backup's identifier."""
FINISHED = f"{journal.STATE_DIR}/restore-finished"
"""The same identifier on the first control plane, once all machines have joined or reconnected."""
PENDING = f"{journal.STATE_DIR}/restore-pending"
"""On a worker or load balancer: the unfinished `Work` and the same identifier."""
Work = Literal["join", "kubelet"]
_WAL_BYTES = 128 << 20


def space_problem(host: HostView, data_dir: str, snapshot_bytes: int) -> str | None:
    """Return a problem if the disk cannot hold both the snapshot and the database created from it."""
    free, needed = host.free_bytes(data_dir), 2 * snapshot_bytes + _WAL_BYTES
    if free >= needed or host.stat(f"{data_dir}/member") or host.stat(_work_dir(data_dir)):
        return None
    return f"{data_dir} has {free >> 20} MiB free, and the restore needs {needed >> 20} MiB"


def _work_dir(data_dir: str) -> str:
    return f"{data_dir}/restoring"


class CreateData(Step):
    """Creates the etcd data from a snapshot on the workstation. Existing data is never replaced."""

    data_dir: str
    snapshot: IO[bytes] = dataclasses.field(repr=False)
    sha256: str
    tool: EtcdRestore
    log_dir: str

    def check(self, view: View, values: Values) -> Check:
        if view.host.stat(f"{self.data_dir}/member") is None:
            return Drift(f"create {self.data_dir}/member from the backup's snapshot")
        work = _work_dir(self.data_dir)
        return Drift(f"remove {work}", "remove") if view.host.stat(work) else Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        log = files.undo_tree(view, self.log_dir)
        return *log, RemoveTree(_work_dir(self.data_dir)), RemoveTree(f"{self.data_dir}/member")

    def apply(self, target: Target, values: Values) -> None:
        host, work = target.host, _work_dir(self.data_dir)
        if host.stat(f"{self.data_dir}/member") is None:
            copy, restored = f"{work}/{archive.SNAPSHOT}", f"{work}/data"
            if host.stat(copy) is None:
                host.put(copy, archive.read_chunks(self.snapshot), self.sha256, 0o600)
            host.remove_tree(restored)
            with without_kubelet(host):
                host.restore_snapshot(copy, restored, self.tool)
            kept = f"{self.data_dir}/before-restore-wal"
            separate_log.install(host, f"{restored}/member", self.data_dir, self.log_dir, kept)
            host.rename(f"{restored}/member", f"{self.data_dir}/member")
        host.remove_tree(work)


class ExpireLeases(Step):
    """Deletes the leases of the lost control planes from etcd, so that their successors need not wait.

    `leases` are the snapshot's values by key. A lease that was renewed since then has a new holder.
    """

    leases: Mapping[str, bytes] = dataclasses.field(repr=False)

    def check(self, view: View, values: Values) -> Check:
        try:
            stale = self._stale(view)
        except NoEtcdMember:
            return Later("etcd")
        return Drift(f"delete {len(stale)} leases of the former control planes", "remove") if stale else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.etcd.write_values(dict.fromkeys(self._stale(target.view)))

    def _stale(self, view: View) -> list[str]:
        return [key for key, value in self.leases.items() if view.etcd.read_values(key).get(key) == value]


class RestoreFile(files.EnsureFile):
    """Restores a file from the backup, unless the user has already provided it."""

    def exact_file(self) -> str | None:
        return None

    def check(self, view: View, values: Values) -> Check:
        return Ok() if view.host.stat(self.path) else Drift(f"create {self.path} from the backup")


class RemoveRecord(Step):
    """Removes one of the records above."""

    path: str

    def check(self, view: View, values: Values) -> Check:
        return Drift(f"remove {self.path}", "remove", no_impact=True) if view.host.stat(self.path) else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.host.remove(self.path)


class ReplaceMachines(objects.ApiStep):
    """Replaces the fields of the stored inventory that describe the original cluster's machines."""

    fields: Mapping[str, str] = dataclasses.field(repr=False)

    def _check(self, view: View) -> Check:
        secret = view.api.get("v1", "Secret", configmaps.FLEET, KUBE_SYSTEM)
        if secret is None or self.fields.items() <= (secret.get("data") or {}).items():
            return Ok()
        return Drift(f"replace the machines in Secret {KUBE_SYSTEM}/{configmaps.FLEET}", "change")

    def apply(self, target: Target, values: Values) -> None:
        target.api.patch_merge("v1", "Secret", configmaps.FLEET, {"data": dict(self.fields)}, KUBE_SYSTEM)


class ReplaceServers(haproxy.EnsureServers):
    """Points haproxy at the new API servers only, so that a former one cannot return with old data."""

    def apply(self, target: Target, values: Values) -> None:
        """Reload haproxy directly, because the updater would wait for an API server that is not running."""
        host = target.host
        haproxy.write_and_reload(host, self._wanted(host, host.read(self.path)))

    def _wanted(self, host: HostView, current: bytes | None) -> bytes:
        known = {addresses.join(address, port) for _, address, port in self.backends}
        kept = [server for server in haproxy.parse_servers(current or b"") if server in known]
        servers = haproxy.render_servers(self.node, self.backends, (*kept, *sorted(known - {*kept})))
        base = host.read(haproxy.BASE_CONFIG) or haproxy.config(self.spec, self.node).encode()
        return haproxy.with_servers(base, servers)


@dataclasses.dataclass(frozen=True)
class KubeletReconnected:
    """Waits for the kubelet to renew its Lease. The Node's Ready status may just come from the snapshot."""

    node: str
    revision: int
    """The revision of the snapshot."""
    version: str = ""
    """The kubelet's version, if known. The Node must report it, because that decides about a drain."""
    deadline: float = 180.0

    @property
    def sentence(self) -> str:
        return f"the kubelet of {self.node} to reach the restored cluster"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        try:
            lease = view.api.get(*LEASE, self.node, "kube-node-lease")
            reported = kubelet_version(view.api.get("v1", "Node", self.node) or {})
        except errors.Unreachable as error:
            return error.message
        if self.version and reported != self.version:
            return "the kubelet has not reported its status yet"
        is_renewed = lease is not None and int(lease["metadata"]["resourceVersion"]) > self.revision
        return None if is_renewed else "the kubelet has not renewed its Lease yet"

    def explain(self, view: View) -> str:
        return view.host.journal_tail(restarts.KUBELET_UNIT)
