"""`kubeboot init` on this machine."""

from __future__ import annotations

import contextlib
import dataclasses
import os
from collections.abc import Mapping

from kubeboot import errors, retries, unknown
from kubeboot.actions.cilium import rendering
from kubeboot.actions.etcd import local as etcd_local
from kubeboot.actions.machine import (
    affiliation,
    artifact_source,
    cluster_access,
    endpoint_check,
    membership,
    stored_version,
    unfinished_repair,
)
from kubeboot.actions.machine.run_plan import ClusterAccess, dry_run, run_plan
from kubeboot.actions.options import ADMIN_CONF, InitOptions, InitResult
from kubeboot.actions.pod_traffic.check import TrafficCheck
from kubeboot.actions.removal import own_cluster
from kubeboot.actions.setup import (
    endpoint_network,
    existing_settings,
    kubelet_verification,
    local_revival,
    moved_machine,
    packages,
    preflight,
    second_cluster,
)
from kubeboot.actions.state import empty_etcd
from kubeboot.actions.state.holding import Holding, Past
from kubeboot.artifacts import sources
from kubeboot.artifacts.api import Source
from kubeboot.components.cluster import identity
from kubeboot.components.credentials import bootstrap_token
from kubeboot.components.etcd import local_member
from kubeboot.components.load_balancer import haproxy
from kubeboot.components.network import other_pod_network, pod_network
from kubeboot.config import endpoint
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit
from kubeboot.engine.plan import Plan
from kubeboot.engine.scheduler import Outcome
from kubeboot.engine.step import Step
from kubeboot.engine.values import Secret
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.host.model import Facts
from kubeboot.kube.bootstrap import bootstrap_tokens
from kubeboot.kube.clients import http, readiness
from kubeboot.kube.clients.api import Api, LazyApi
from kubeboot.kube.objects import cluster
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.kube.records import kubeboot_version, unfinished_changes
from kubeboot.pki import addresses, sealed, tokens
from kubeboot.plans import first_start, new_machine, revival, settings
from kubeboot.plans import init as init_plan
from kubeboot.preflight.model import ClusterToJoin, PreflightContext
from kubeboot.steps import restarts

ADMIN_KUBECONFIGS = ("/etc/kubernetes/super-admin.conf", ADMIN_CONF)
"""The first one is authorised before the API server has its RBAC roles."""


def init(options: InitOptions, emit: Emit) -> InitResult:
    """Run all phases of `kubeboot init`, which creates a cluster or changes the settings of an existing one.

    Raises before any change if the options cannot be applied to this machine or its cluster.
    """
    sources.require_paths(options.spec.artifacts)
    host, saved_id = LocalView(), options.spec.cluster_id
    facts = preflight.require_ip(options.spec, "control_plane", host.facts(), host, options, emit)
    own, reading = _examine(host, facts) if facts.uid == 0 else (None, None)
    revived = 0
    spec, node, existing = _resolve_settings(options, host, facts, reading, emit)
    if reading is None and own and own.past is Past.SERVED:
        former = existing_settings.former_addresses(host, facts)
        unchanged = dataclasses.replace(options, spec=revival.with_stored_settings(options.spec))
        stored = _resolve_settings(unchanged, host, facts, None, emit)[:2]
        requested = dataclasses.replace(options, spec=spec)
        installation = _run_preflight(requested, node, existing, host, facts, emit)
        revived = local_revival.revive(
            requested, own, stored, node, installation, emit, has_moved=bool(former)
        )
        if options.dry_run:
            return InitResult(0, 0, 0.0, endpoint=endpoint.control_plane_endpoint(spec, node.address))
        reading = local_revival.connect(host, spec, node)
        with errors.after_changes("this run has started the API server again" if revived else ""):
            spec, node, existing = _resolve_settings(options, host, facts, reading, emit, former)
    if facts.uid == 0:
        second_cluster.refuse(dataclasses.replace(options, spec=spec), host, node.address)
        taints = [key for key, _, _ in node.taints]
        spec = rendering.with_rendering(spec, emit, dry_run=options.dry_run, api=reading, taints=taints)
    options = dataclasses.replace(options, spec=spec)
    source = artifact_source.select(spec, facts.arch, emit, dry=options.dry_run)
    installation = _run_preflight(options, node, existing, host, facts, emit)
    own_server = addresses.url(node.address, spec.api_server.bind_port)
    api = cluster_access.lazy_api(host, ADMIN_KUBECONFIGS, own_server)
    quorum = reading if own and local_revival.find_lost_data(own) else None
    plan, access = _plan(options, node, source, host, facts, api, quorum, is_ready=reading is not None)
    if facts.uid == 0:
        plan = new_machine.shorten(plan, host)
        plan = identity.add_to(plan, node.name, _cluster_id(host, own_server, saved_id))
    plan = packages.with_installation(plan, installation)
    if options.dry_run:
        dry_run(plan, node.name, host, api, emit, cluster=access)
        return InitResult(0, 0, 0.0, endpoint=endpoint.control_plane_endpoint(spec, node.address))
    target = LocalHost(node.name)
    outcome = run_plan(plan, target, api, emit, cluster=access)
    outcome = dataclasses.replace(outcome, changed=outcome.changed + revived)
    if outcome.changed:
        kubeboot_version.record(api)
    if options.certificate_key is not None:
        cluster_access.upload_shared_files(api, target, options.certificate_key.reveal())
    # Dedicated load balancers can only join after this command.
    waits = outcome.changed > 0 and not endpoint.runs_haproxy(spec, "load_balancer")
    problem = endpoint_check.check(api, host, spec, emit, waits=waits)
    unchecked = TrafficCheck(spec, api, emit, options.skip).require(node.name, target)
    result = _result(options, node, outcome, api)
    return dataclasses.replace(result, endpoint_problem=problem, unchecked=unchecked)


def _cluster_id(host: LocalView, server: str, saved: str | None) -> str:
    """Return the cluster's ID. Another control plane may have published one that this machine lacks."""
    api = cluster_access.lazy_api(host, ADMIN_KUBECONFIGS, server)
    reached = affiliation.ask(api) if restarts.has_api_server(host) and not identity.read(host) else None
    return identity.choose(host, (reached.id or "") if reached else "", saved=saved)


def _connect_member(host: LocalView, facts: Facts, api: Api) -> ClusterAccess | None:
    """Return access to etcd, if this machine is already a member and has the key of the etcd CA."""
    if facts.uid != 0 or local_member.find_member(host) is None:
        return None
    etcd = unknown.attempt(lambda: etcd_local.connect(host, api))  # This reads only local files.
    return None if isinstance(etcd, unknown.Unknown) else ClusterAccess(etcd=etcd)


def _examine(host: LocalView, facts: Facts) -> tuple[Holding, Api | None]:
    """Return what this machine holds, and a ready API server of its cluster. Raise if `init` must not run."""
    unfinished_repair.require_none(host)
    member = membership.find(host)
    membership.require_init_allowed(member)
    own = local_revival.read(host, facts)
    own_server = existing_settings.local_api_server(host)
    apis = [cluster_access.lazy_api(host, ADMIN_KUBECONFIGS)] if own_server or member else []
    if lost := local_revival.find_lost_data(own):
        others = (server for server in haproxy.read_api_servers(host) if server[0] not in own.addresses)
        urls = (addresses.url(*server) for server in others if lost.is_replaceable)
        apis = [cluster_access.lazy_api(host, ADMIN_KUBECONFIGS, url) for url in urls]
    elif own_server:
        signed = LazyApi(lambda: own_cluster.connect_api(host, own_server, http.dial_directly))
        apis = [cluster_access.lazy_api(host, ADMIN_KUBECONFIGS, own_server), signed, *apis]
    is_stopped = not all(map(own.may_run, own.programs))
    with retries.briefly() if is_stopped else contextlib.nullcontext():  # The files already show a cause.
        api = readiness.first_ready(apis)
    if isinstance(api, unknown.Unknown) and lost:
        raise errors.PreflightFailed(lost.message, hint=lost.hint, reason=lost.reason)
    return own, None if isinstance(api, unknown.Unknown) else api


def _resolve_settings(
    options: InitOptions,
    host: LocalView,
    facts: Facts,
    api: Api | None,
    emit: Emit,
    moved: frozenset[str] = frozenset(),
) -> tuple[ClusterSpec, NodeSettings, ClusterToJoin]:
    """Apply the requested settings on top of the existing ones. Also return the Nodes and addons.

    `moved`: this machine's former address, which a revival has replaced in its files.
    """
    request = settings.Request(options.spec, options.skip, options.default_conflicts)
    if facts.uid != 0:  # only root can read either; preflight reports that
        spec = settings.resolve_cluster(request, settings.NoCluster(has_ca=True))
        machine = settings.Machine(
            facts, "control_plane", None, endpoint_network.find_address(spec, host, facts)
        )
        return *settings.resolve_machine(spec, machine), ClusterToJoin()
    member = membership.find(host)
    published = existing_settings.read_published_spec(api) if api else None
    if api and not published:
        empty_etcd.require_none(host, api)
    existing = published or existing_settings.read_local_spec(host)
    nodes: tuple[NodeInfo, ...] = ()
    if existing:
        if api:
            unfinished_changes.require_allowed("init", unfinished_changes.read(api))
            stored_version.require_current(host, existing)
            nodes = cluster.read_nodes(api)
        former = existing_settings.former_addresses(host, facts, nodes) | moved
        if member is not None and member.node:
            moved_machine.require_original(host, member.node, former, member.authority)
        spec = settings.resolve_cluster(
            request, settings.ExistingCluster(existing, nodes, dict.fromkeys(former))
        )
        own_node = member.node if member else None
        spec = kubelet_verification.decide(spec, host, own_node, nodes, emit)
    else:
        spec = settings.resolve_cluster(request, settings.NoCluster(existing_settings.has_authority(host)))
    membership.require_same_name(member, options.spec.node.name)
    node = existing_settings.read_node(host, member, nodes)
    address = endpoint_network.find_address(spec, host, facts)
    machine = settings.Machine(facts, "control_plane", node, address, is_running=bool(nodes))
    resolved = settings.resolve_machine(spec, machine, stored=existing)
    return *resolved, ClusterToJoin(nodes, addons=existing.addons if existing else {})


def _run_preflight(
    options: InitOptions,
    node: NodeSettings,
    existing: ClusterToJoin,
    host: LocalView,
    facts: Facts,
    emit: Emit,
) -> Step | None:
    """Raise PreflightFailed if this machine cannot become a control plane; see `preflight.require_ready`."""
    paths = cluster_access.shared_file_paths(options.spec.etcd.external)
    files = {paths[name]: data for name, data in _etcd_client_files(options).items()}
    context = PreflightContext(
        options.spec, node, facts, host, environ=os.environ, new_files=files, existing=existing
    )
    return preflight.require_ready(context, options, emit)


def _etcd_client_files(options: InitOptions) -> Mapping[str, bytes]:
    """Return the client files for an external etcd by name, if the user passed them with its endpoints."""
    return dict(zip(sealed.EXTERNAL_ETCD_FILES, options.etcd.files, strict=True)) if options.etcd else {}


def _plan(
    options: InitOptions,
    node: NodeSettings,
    source: Source,
    host: LocalView,
    facts: Facts,
    api: Api,
    quorum: Api | None,
    *,
    is_ready: bool,
) -> tuple[Plan, ClusterAccess | None]:
    """Return the plan for a new cluster, for its first control plane, or for a control plane that joined.

    A control plane that has lost its etcd data joins the `quorum` again, even if it was the first.
    """
    spec = options.spec
    token = Secret(tokens.parse(options.token.reveal())) if options.token else None
    token_steps = bootstrap_token.steps(node, token, options.token_ttl)
    member = membership.find(host) if facts.uid == 0 else None
    if quorum or (member is not None and not member.founded):
        from kubeboot.actions.setup import joined_control_plane  # it loads all plans of `up`, which is slow

        balanced = cluster_access.lazy_api(host, ADMIN_KUBECONFIGS)
        ready = quorum or readiness.first_ready((balanced, api))
        any_server = api if isinstance(ready, unknown.Unknown) else ready
        plan, others = joined_control_plane.plan(spec, node, source, host, any_server, is_ready=is_ready)
        plan = dataclasses.replace(plan, steps=(*plan.steps, *token_steps))
        return plan.without(options.skip, strict=True), others
    plan = init_plan.plan(spec, node, source, token_steps, _etcd_client_files(options))
    plan = plan.without(options.skip, strict=True)
    if facts.uid == 0 and pod_network.has_unused_subnet_file(host):
        plan = init_plan.with_range_check(plan)
    if (access := _connect_member(host, facts, api)) is not None:
        return init_plan.with_member(plan, node), access
    is_new = facts.uid == 0 and not restarts.has_api_server(host)
    return first_start.reorder(plan) if is_new else plan, None


def _result(options: InitOptions, node: NodeSettings, outcome: Outcome, api: Api) -> InitResult:
    """Build the result, with the join commands for other machines unless the token was skipped."""
    spec, key = options.spec, options.certificate_key
    result = InitResult(
        outcome.changed,
        outcome.ok,
        outcome.seconds,
        endpoint=endpoint.control_plane_endpoint(spec, node.address),
        single=spec.single,
        lacks_pod_network=other_pod_network.is_missing(api, spec, node.name),
    )
    created = outcome.values.get(bootstrap_token.TOKEN)
    if created is None:
        return result
    token = created.reveal()

    def command(key: str = "", balancer_by: str = "") -> Secret[str]:
        return Secret(
            " ".join(bootstrap_tokens.join_command(api, token.token, key, control_plane_address=balancer_by))
        )

    own_server = addresses.join(node.address, spec.api_server.bind_port)
    has_load_balancers = endpoint.runs_haproxy(spec, "load_balancer")
    return dataclasses.replace(
        result,
        join_command=command(),
        control_plane_join_command=command(key.reveal()) if key is not None else None,
        load_balancer_join_command=command(balancer_by=own_server) if has_load_balancers else None,
        token_expires=token.expires,
    )
