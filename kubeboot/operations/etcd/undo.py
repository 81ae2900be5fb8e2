"""`--undo` of `etcd recover` and `etcd snapshot restore`: abandons a repair that has not finished."""

from __future__ import annotations

from kubeboot.base import errors
from kubeboot.cluster.etcd import local
from kubeboot.cluster.machine.run_plan import dry_run, run_plan
from kubeboot.components.etcd import data, local_member, repair_stage
from kubeboot.components.etcd.repair_stage import Stage
from kubeboot.engine.events import Emit
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.kube.clients.api import NoApi
from kubeboot.operations.remove import leave_cluster
from kubeboot.plans import etcd_plans


def undo(verb: str, emit: Emit, *, dry: bool) -> bool:
    """Put the member back as it was. Return False if no repair is unfinished. No quorum is needed."""
    host = LocalView()
    member, note = local.find_local_member(host), local_member.read_note(host)
    if note is None:
        return False
    unfinished = local.describe_repair(host, note)
    if note.verb != verb:
        local.require_no_repair(host)
    if unfinished.stage is Stage.FINAL:
        raise unfinished.refusal("; it can no longer be abandoned, because etcd has served its new data")
    if note.had_data and (missing := data.find_missing(host)) and missing.point and not missing.has_mount:
        hint = f"{missing.remedy}, and then {unfinished.undo}"
        raise errors.PreflightFailed(missing.message, hint=hint, reason=missing.reason)
    name, stops = leave_cluster.node_name(host), repair_stage.has_replaced_data(host, note, member)
    plan = etcd_plans.plan_undo(name, member, note, stops=stops)
    if dry:
        dry_run(plan, name, host, NoApi(), emit)
    else:
        run_plan(plan, LocalHost(name), NoApi(), emit)
    return True
