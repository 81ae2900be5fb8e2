"""`kubeboot etcd init`, `join`, `export` and `remove`, which run on a dedicated etcd machine."""

from __future__ import annotations

import os

from kubeboot.artifacts import sources
from kubeboot.base import errors
from kubeboot.base.paths import PKI_DIR
from kubeboot.cluster.etcd import dedicated, local
from kubeboot.cluster.machine import (
    artifact_source,
    cluster_access,
    membership,
    own_cluster,
    unfinished_repair,
)
from kubeboot.cluster.machine.run_plan import ClusterAccess, dry_run, run_plan
from kubeboot.cluster.options import EtcdMachineOptions, EtcdMachineResult
from kubeboot.cluster.setup import packages, preflight
from kubeboot.cluster.setup.open_firewalls import open_firewalls_if_blocked
from kubeboot.cluster.state import alone
from kubeboot.cluster.workloads import own_checks
from kubeboot.components.credentials import certificates
from kubeboot.components.etcd import etcd_machine, member_wait
from kubeboot.config import destinations
from kubeboot.config.etcd_access import EtcdAccess, EtcdInvitation
from kubeboot.engine.events import Emit, Notice
from kubeboot.host.api import HostView
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.host.model import Facts, machine_addresses
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.etcd import etcd_api
from kubeboot.kube.objects import machine_identity
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.migrations import steps as migrations
from kubeboot.plans import etcd_plans, init
from kubeboot.preflight.model import ClusterToJoin, PreflightContext


def set_up_member(options: EtcdMachineOptions, emit: Emit) -> EtcdMachineResult:
    """Run all phases of `kubeboot etcd init`, or of `etcd join` if there is an invitation."""
    sources.require_paths(options.spec.artifacts)
    invited = options.invitation
    host = LocalView()
    facts = host.facts()
    if facts.uid == 0:
        _require_same_etcd(host, invited)
    if facts.uid == 0 and invited is None:
        _require_no_loss(host, facts)
    facts = preflight.require_ip(options.spec, "etcd", facts, host, options, emit)
    if invited is not None and not options.dry_run:
        first, *_ = dedicated.member_hosts(invited)
        open_firewalls_if_blocked(first, etcd_api.CLIENT_PORT, options.spec, "etcd", emit, "etcd-join")
    spec, node = dedicated.resolve_settings(options.spec, host, facts, invited)
    if facts.uid == 0 and invited is None:
        destinations.require_recipients(spec, etcd_machine.read_description(host))
    source = artifact_source.select(spec, facts.arch, emit, role="etcd", dry=options.dry_run)
    existing = dedicated.find_own_member(host)
    others = (each for each in dedicated.member_hosts(invited) if not (existing and existing.address == each))
    members_to_reach = tuple((other, etcd_api.CLIENT_PORT) for other in others)
    surroundings = ClusterToJoin(control_planes=members_to_reach) if invited else None
    context = PreflightContext(spec, node, facts, host, environ=os.environ, cluster=surroundings)
    installation = preflight.require_ready(context, options, emit)
    plan = etcd_plans.plan(spec, node, source, invited).without(options.skip, strict=True)
    cluster = dedicated.connect_invited(invited)
    if existing is not None and invited is None:
        plan = init.with_member(plan, node, member_wait.READY)
        cluster = ClusterAccess(etcd=dedicated.connect(host, dedicated.read_authority(host)))
    if facts.uid == 0:
        plan = migrations.add_to(plan, migrations.Machine(host, spec, node))
    plan = packages.with_installation(plan, installation)
    if existing is not None:
        own_checks.require_for_repeat(plan, spec, options.spec, node, host, NoApi(), cluster, options, emit)
    if options.dry_run:
        dry_run(plan, node.name, host, NoApi(), emit, cluster=cluster)
        return EtcdMachineResult(0, 0, 0.0, node.name)
    target = LocalHost(node.name)
    outcome = run_plan(plan, target, NoApi(), emit, cluster=cluster)
    voters = dedicated.warn_if_even(dedicated.connect(host, dedicated.read_authority(host)), emit)
    return EtcdMachineResult(outcome.changed, outcome.ok, outcome.seconds, node.name, voters)


def _require_same_etcd(host: HostView, invited: EtcdInvitation | None) -> None:
    """Raise Occupied if this machine has another role or is a member of another etcd cluster."""
    if invited is None:
        unfinished_repair.require_none(host)
    else:
        local.require_no_repair(host)
    existing = membership.find(host)
    membership.require_role(existing, "etcd")
    if existing is None or invited is None:
        return
    own_authority = host.read(f"{PKI_DIR}/{certificates.ETCD_AUTHORITY.file}.crt")
    if own_authority and own_authority.strip() != invited.authority.strip():
        raise errors.Occupied(
            "this machine is a member of another etcd cluster: nothing was changed",
            hint="check the join file; to move this machine to that etcd cluster, run `kubeboot reset` first",
            reason="KB_OTHER_CLUSTER",
        )


def _require_no_loss(host: HostView, facts: Facts) -> None:
    """Raise if `etcd init` would replace lost data, keys or settings, or start a member that was dropped."""
    verdict = alone.decide(host, facts, "etcd")
    (own,) = verdict.evidence.read
    if lost := alone.find_lost_data(own):
        raise alone.explain_loss(verdict, host, lost)
    if own.data and not own.settings and host.stat(etcd_machine.DESCRIPTION):
        raise errors.ConfigInvalid(
            f"{etcd_machine.DESCRIPTION} is damaged, so etcd's settings are unknown; nothing was changed",
            hint="run `kubeboot up`, which writes it again, or copy it from another etcd machine",
            reason="KB_ETCD_FILE",
        )


def export(host: HostView, *, for_members: bool) -> EtcdAccess | EtcdInvitation:
    """Return an invitation for a new member, or client access for control planes."""
    invited = dedicated.create_invitation(host)
    return invited if for_members else dedicated.create_client_access(invited)


def remove(name: str, emit: Emit, *, dry: bool) -> EtcdMachineResult:
    """`kubeboot etcd remove`: remove the member with this name or address, whose machine is gone."""
    host = LocalView()
    if etcd_machine.read_description(host) is None:
        raise dedicated.no_etcd_machine()
    client = cluster_access.connect_etcd(own_cluster.etcd_credentials(host), machine_addresses(host.facts()))
    member = machine_identity.find_meant(name, client.members())
    if member is None:
        emit(Notice("info", f"etcd has no member {name}"))
    identity = MachineIdentity(name, member.id if member else "")
    plan = etcd_plans.plan_removal(host.name, name, identity, checks_clients=True)
    cluster = ClusterAccess(etcd=client)
    if dry:
        dry_run(plan, host.name, host, NoApi(), emit, cluster=cluster)
        return EtcdMachineResult(0, 0, 0.0, name)
    outcome = run_plan(plan, LocalHost(host.name), NoApi(), emit, cluster=cluster)
    voters = dedicated.warn_if_even(client, emit)
    return EtcdMachineResult(outcome.changed, outcome.ok, outcome.seconds, name, voters)
