"""`kubeboot etcd init`, `join`, `export` and `remove`, which run on a dedicated etcd machine."""

from __future__ import annotations

import os
from collections.abc import Mapping

from kubeboot import clocks, errors
from kubeboot.actions.etcd import local
from kubeboot.actions.machine import artifact_source, cluster_access, membership, unfinished_repair
from kubeboot.actions.machine.run_plan import ClusterAccess, dry_run, run_plan
from kubeboot.actions.options import EtcdMachineOptions, EtcdMachineResult
from kubeboot.actions.removal import own_cluster
from kubeboot.actions.setup import endpoint_network, packages, preflight
from kubeboot.actions.setup.open_firewalls import open_firewalls_if_blocked
from kubeboot.actions.state import alone
from kubeboot.actions.workloads import own_checks
from kubeboot.artifacts import sources
from kubeboot.components.credentials import certificates
from kubeboot.components.etcd import client_certificate, etcd_machine, local_member, member_wait
from kubeboot.components.etcd.local_member import LocalMember
from kubeboot.config import destinations, etcd_access, existing_cluster, stored_pools
from kubeboot.config.etcd_access import EtcdAccess, EtcdInvitation
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.host.model import Facts, machine_addresses
from kubeboot.kube.clients import http
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.etcd import etcd_api, etcd_client
from kubeboot.kube.etcd.etcd_api import EtcdView
from kubeboot.kube.objects import machine_identity
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.migrations import steps as migrations
from kubeboot.paths import PKI_DIR
from kubeboot.pki import build, pem, profiles
from kubeboot.plans import etcd_plans, init, settings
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
        first, *_ = member_hosts(invited)
        open_firewalls_if_blocked(first, etcd_api.CLIENT_PORT, options.spec, "etcd", emit, "etcd-join")
    spec, node = resolve_settings(options.spec, host, facts, invited)
    if facts.uid == 0 and invited is None:
        destinations.require_recipients(spec, etcd_machine.read_description(host))
    source = artifact_source.select(spec, facts.arch, emit, role="etcd", dry=options.dry_run)
    existing = _find_member(host)
    others = (each for each in member_hosts(invited) if not (existing and existing.address == each))
    members_to_reach = tuple((other, etcd_api.CLIENT_PORT) for other in others)
    surroundings = ClusterToJoin(control_planes=members_to_reach) if invited else None
    context = PreflightContext(spec, node, facts, host, environ=os.environ, cluster=surroundings)
    installation = preflight.require_ready(context, options, emit)
    plan = etcd_plans.plan(spec, node, source, invited).without(options.skip, strict=True)
    cluster = connect_invited(invited)
    if existing is not None and invited is None:
        plan = init.with_member(plan, node, member_wait.READY)
        cluster = ClusterAccess(etcd=connect(host, read_authority(host)))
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
    voters = warn_if_even(connect(host, read_authority(host)), emit)
    return EtcdMachineResult(outcome.changed, outcome.ok, outcome.seconds, node.name, voters)


def resolve_settings(
    local_spec: ClusterSpec,
    host: HostView,
    facts: Facts,
    invited: EtcdInvitation | None,
    peers: tuple[str, ...] = (),
) -> tuple[ClusterSpec, NodeSettings]:
    """Return the spec and this machine's settings, with the address from which it reaches other members.

    `peers` lists the addresses of the other members if there is no invitation.
    """
    spec = local_spec if invited is None else etcd_access.with_machine_settings(local_spec, invited.spec)
    if facts.uid == 0:
        spec = merge_existing_settings(host, spec, pool_record=facts.pool_record)
        defaults = _existing_node_options(host, facts)
        options = {name: getattr(spec.node, name) or value for name, value in defaults.items()}
        spec = spec.model_copy(update={"node": spec.node.model_copy(update=options)})
    routes = (host.route_source(member) for member in member_hosts(invited) or peers)
    address = next(filter(None, routes), None) or endpoint_network.find_address(local_spec, host, facts)
    is_member = facts.uid == 0 and _find_member(host) is not None
    applied = etcd_machine.read_description(host) if is_member else None
    machine = settings.Machine(facts, "etcd", route_source=address, is_running=is_member, applied=applied)
    return settings.resolve_machine(spec, machine)


def merge_existing_settings(
    host: HostView, spec: ClusterSpec, *, upgrading: bool = False, pool_record: str = ""
) -> ClusterSpec:
    """Apply the spec to the existing etcd settings. Raise ConfigInvalid if it changes an immutable one.

    `upgrading`: the version may change.
    """
    existing = batch_reads.fetch_and_read(host, lambda: etcd_machine.read_description(host))
    if existing is None:
        return spec
    existing = stored_pools.with_recorded(existing, pool_record)
    if upgrading:
        existing = existing.model_copy(update={"kubernetes_version": spec.kubernetes_version})
    return existing_cluster.apply_changes(existing, etcd_access.with_etcd_settings(spec, existing))


def _find_member(host: HostView) -> LocalMember | None:
    """Return the local member; None if this is not a dedicated etcd machine yet."""
    return local_member.find_member(host) if etcd_machine.read_description(host) is not None else None


def _existing_node_options(host: HostView, facts: Facts) -> dict[str, str | None]:
    """Return the name of the local member, and its address if the machine still has it."""
    member = _find_member(host)
    if member is None:
        return {}
    has_address = member.address in machine_addresses(facts)
    return {"name": member.name, "advertise_address": member.address if has_address else None}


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


def member_hosts(invited: EtcdInvitation | None) -> tuple[str, ...]:
    """Return the hosts of the members that an invitation lists; none without an invitation."""
    return tuple(map(local_member.host_of, invited.endpoints)) if invited else ()


def read_authority(host: HostView) -> build.KeyPair:
    """Read the etcd CA from this machine. Raise PreflightFailed if it is not a dedicated etcd machine."""
    files = (f"{PKI_DIR}/{certificates.ETCD_AUTHORITY.file}.{suffix}" for suffix in ("crt", "key"))
    certificate, key = (host.read(path) for path in files)
    if etcd_machine.read_description(host) is None or not certificate or not key:
        raise _no_etcd_machine()
    return build.KeyPair(certificate, key)


def _no_etcd_machine() -> errors.PreflightFailed:
    return errors.PreflightFailed(
        "this is not a dedicated etcd machine",
        hint="run this as root on a machine that `kubeboot etcd init` or `etcd join` has set up",
        reason="KB_NO_ETCD_MACHINE",
    )


def connect(
    host: HostView, signer: build.KeyPair, dialler: http.Dialler = http.dial_directly
) -> etcd_client.Client:
    """Return an etcd client that connects through the local member."""
    return cluster_access.connect_etcd(
        _authority_files(signer), machine_addresses(host.facts()), dialler=dialler
    )


def export(host: HostView, *, for_members: bool) -> EtcdAccess | EtcdInvitation:
    """Return an invitation for a new member, or client access for control planes."""
    invited = create_invitation(host)
    return invited if for_members else create_client_access(invited)


def create_invitation(host: HostView, dialler: http.Dialler = http.dial_directly) -> EtcdInvitation:
    """Return the data that a new member needs. Raise Unreachable if the local member does not respond."""
    signer = read_authority(host)
    spec = etcd_machine.read_description(host) or ClusterSpec()
    voters = (member for member in connect(host, signer, dialler).members() if not member.learner)
    urls = tuple(url for member in voters for url in member.client_urls[:1])
    return EtcdInvitation(urls, signer.certificate, signer.key, spec)


def create_client_access(invited: EtcdInvitation) -> EtcdAccess:
    """Return the URLs and a new client certificate with which control planes can use this etcd."""
    row = next(row for row in profiles.CERTIFICATES if row.name == client_certificate.NAME)
    profile = profiles.Profile(row.common_name, usages=row.usages)
    key, at = build.new_key(invited.spec.certificates.algorithm), clocks.utc_now()
    signer = build.KeyPair(invited.authority, invited.key)
    days, recipients = client_certificate.days(signer, at), invited.spec.etcd.snapshots.recipients
    certificate = build.certificate(profile, key.public_key(), signer, days=days, at=at)
    return EtcdAccess(invited.endpoints, invited.authority, certificate, pem.encode_key(key), recipients)


def remove(name: str, emit: Emit, *, dry: bool) -> EtcdMachineResult:
    """`kubeboot etcd remove`: remove the member with this name or address, whose machine is gone."""
    host = LocalView()
    if etcd_machine.read_description(host) is None:
        raise _no_etcd_machine()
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
    voters = warn_if_even(client, emit)
    return EtcdMachineResult(outcome.changed, outcome.ok, outcome.seconds, name, voters)


def connect_invited(
    invited: EtcdInvitation | None, dialler: http.Dialler = http.dial_directly
) -> ClusterAccess:
    """Return access to the members that an invitation lists; to none without an invitation."""
    if invited is None:
        return ClusterAccess()
    files = _authority_files(build.KeyPair(invited.authority, invited.key))
    return ClusterAccess(etcd=cluster_access.connect_etcd(files, member_hosts(invited), dialler=dialler))


def _authority_files(signer: build.KeyPair) -> Mapping[str, bytes]:
    """Return the certificate and key of the etcd CA under their shared file names."""
    return {"etcd/ca.crt": signer.certificate, "etcd/ca.key": signer.key}


def warn_if_even(etcd: EtcdView, emit: Emit, advice: str = "") -> int:
    """Count the voting members, and warn if the number is even, which adds no fault tolerance."""
    count = sum(not member.learner for member in etcd.members())
    if count % 2 == 0:
        emit(Notice("warning", f"etcd has {count} members, of which {(count - 1) // 2} can fail{advice}"))
    return count
