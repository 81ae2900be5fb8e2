"""`kubeboot etcd recover`: restarts etcd with a single member after a loss of quorum."""

from __future__ import annotations

from kubeboot.base import errors
from kubeboot.cluster.etcd import local
from kubeboot.cluster.machine import cluster_access
from kubeboot.cluster.machine.run_plan import ClusterAccess, dry_run, run_plan
from kubeboot.cluster.options import EtcdRepairResult
from kubeboot.components.cluster import foreign_cluster
from kubeboot.components.etcd import data, repair_stage
from kubeboot.components.etcd.local_member import LocalMember
from kubeboot.components.etcd.repair_stage import Stage
from kubeboot.engine.events import Emit
from kubeboot.host.api import HostView
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.host.model import machine_addresses
from kubeboot.kube.clients.api import ApiView, NoApi
from kubeboot.kube.etcd.etcd_client import Client
from kubeboot.kube.objects.cluster import read_nodes
from kubeboot.operations.remove import leave_cluster
from kubeboot.plans import etcd_plans
from kubeboot.plans.node_settings import default_address

RECOVER = "recover"


def recover(emit: Emit, *, dry: bool) -> EtcdRepairResult:
    """Continue with the local member alone. Raise Occupied if etcd has quorum or could regain it."""
    host = LocalView()
    foreign_cluster.require_none(host, hint=local.OTHERS_ETCD)
    member, former_address = _at_current_address(host, local.find_local_member(host))
    api = local.local_api(host, member)
    etcd = local.connect(host, api)
    unfinished = local.resumed_repair(host, RECOVER)
    former = local.former_members(host, member, unfinished.note) if unfinished else ()
    others = local.other_members(host, member, former or local.known_members(member, etcd))
    record = unfinished.note if unfinished else local.new_repair_note(host, RECOVER, "", member)
    is_final, guard = bool(unfinished and unfinished.stage is Stage.FINAL), local.guard(record, others)
    if unfinished is None:
        _require_lost_quorum(host, member, etcd, others)
    elif is_final:
        local.warn_of_returned(host, others, emit)
    else:
        guard(host)
        if not repair_stage.has_replaced_data(host, record, member):  # Otherwise the steps check it.
            _require_data(host, member, unfinished.undo)
    progress = etcd_plans.Progress(is_final, None if is_final else guard)
    authority = cluster_access.read_shared_files(host).get("ca.crt", b"")
    lost_addresses = (*others, *filter(None, (former_address,)))
    name = leave_cluster.node_name(host)  # The logs of static pods are found by the Node's name.
    plan = etcd_plans.plan_recovery(name, member, record, lost_addresses, authority, former_address, progress)
    if dry:
        dry_run(plan, name, host, api or NoApi(), emit, cluster=ClusterAccess(api, etcd))
        return EtcdRepairResult(0, 0, 0.0, "", tuple(others.values()))
    outcome = run_plan(plan, LocalHost(name), api or NoApi(), emit, cluster=ClusterAccess(api, etcd))
    lost = _lost(api, name) if api is not None else ()
    return EtcdRepairResult(
        outcome.changed, outcome.ok, outcome.seconds, record.kept, lost, member.control_plane
    )


def _at_current_address(host: HostView, member: LocalMember) -> tuple[LocalMember, str | None]:
    """Return the member, and its former address if the machine's address has changed."""
    facts = host.facts()
    if member.address in machine_addresses(facts):
        return member, None
    current = default_address(facts, 6 if ":" in member.address else 4)
    return member.at(current), member.address


def _require_data(host: HostView, member: LocalMember, way_out: str = "") -> None:
    if host.stat(f"{member.data_dir}/member") is None:
        raise errors.PreflightFailed(
            f"there is no etcd data in {member.data_dir}",
            hint=way_out
            or "run this on another control plane, or restore: `kubeboot etcd snapshot restore FILE`",
            reason="KB_NO_ETCD",
        )
    if missing := data.find_missing(host):
        raise errors.PreflightFailed(missing.message, hint=way_out or missing.hint, reason=missing.reason)


def _require_lost_quorum(host: HostView, member: LocalMember, etcd: Client, others: dict[str, str]) -> None:
    _require_data(host, member)
    command = "node remove" if member.control_plane else "etcd remove"
    if local.has_leader(etcd, member) is True:
        raise errors.Occupied(
            "etcd has quorum: there is nothing to recover",
            hint=f"see `kubeboot etcd status`; `kubeboot {command} NAME` removes a machine that is lost",
            reason="KB_ETCD_HAS_QUORUM",
        )
    if names := local.answering_machines(host, others):
        raise errors.Occupied(
            f"{names} responds on the etcd ports, so etcd may still regain quorum",
            hint=local.ANSWERS_HINT,
            reason="KB_ETCD_ANSWERS",
        )
    if not others:
        raise errors.PreflightFailed(
            "etcd has only one member, so it cannot have lost quorum: it is down for another reason",
            hint="see /var/log/pods/kube-system_etcd-*, and `kubeboot doctor`",
            reason="KB_ETCD_ALONE",
        )


def _lost(api: ApiView, own_name: str) -> tuple[str, ...]:
    """Return the names of the other control planes that still have a Node."""
    return tuple(node.name for node in read_nodes(api) if node.control_plane and node.name != own_name)
