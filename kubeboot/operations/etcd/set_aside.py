"""`kubeboot etcd set-aside`: takes this machine's etcd data out of use, and keeps it."""

from __future__ import annotations

from kubeboot.base import errors
from kubeboot.cluster.etcd import local
from kubeboot.cluster.machine import unfinished_repair
from kubeboot.cluster.machine.run_plan import dry_run, run_plan
from kubeboot.cluster.options import EtcdRepairResult
from kubeboot.cluster.state import holding
from kubeboot.components.cluster import foreign_cluster
from kubeboot.components.etcd import data, local_member, member_damage, set_aside
from kubeboot.engine.events import Emit
from kubeboot.engine.plan import Plan
from kubeboot.host.api import HostView
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.kube.clients.api import NoApi


def run(emit: Emit, *, dry: bool) -> EtcdRepairResult:
    """Stop the member and move its data. The result names no copy if there was no data."""
    host = LocalView()
    data_dir = _find_data_dir(host)
    foreign_cluster.require_none(host, hint=local.OTHERS_ETCD)
    if not unfinished_repair.is_final(host):  # Without its new data, that repair can be abandoned.
        unfinished_repair.require_none(host)
    has_data = set_aside.has_data(host, data_dir)
    if not has_data and member_damage.is_running(host):
        raise errors.Occupied(
            f"etcd is running, but {data_dir} has no data that could be kept; nothing was changed",
            hint="run `kubeboot up`, which replaces the member or says how to save its data",
            reason=data.MissingData.reason,
        )
    kept = set_aside.destination(host, data_dir) if has_data else ""
    step = set_aside.SetDataAside(
        id=set_aside.STEP, title="Stop etcd, and set its data aside", on=host.name, data_dir=data_dir
    )
    role = "etcd" if holding.read_settings(host, "etcd") else "control_plane"
    plan = Plan("etcd-set-aside", f"{host.name}: set etcd's data aside", (step,), {host.name: role})
    if dry:
        dry_run(plan, host.name, host, NoApi(), emit)
        return EtcdRepairResult(0, 0, 0.0, kept)
    outcome = run_plan(plan, LocalHost(host.name), NoApi(), emit)
    return EtcdRepairResult(outcome.changed, outcome.ok, outcome.seconds, kept)


def _find_data_dir(host: HostView) -> str:
    """The manifest may be damaged, or an interrupted run may have removed it."""
    if host.facts().uid == 0 and not local_member.find_member(host):
        settings = holding.read_settings(host, "etcd") or holding.read_settings(host, "control_plane")
        configured = settings.etcd.data_dir.rstrip("/") if settings and not settings.etcd.external else ""
        if found := data.marked_directory(host) or configured:
            return found
    return local.find_local_member(host).data_dir
