"""`kubeboot init` on this machine."""

from __future__ import annotations

import contextlib
import dataclasses

from kubeboot.artifacts import sources
from kubeboot.base import retries, unknown
from kubeboot.cluster.cilium import rendering
from kubeboot.cluster.machine import (
    artifact_source,
    cluster_access,
    endpoint_check,
    membership,
    own_cluster,
    unfinished_repair,
)
from kubeboot.cluster.machine.run_plan import ClusterAccess, dry_run, run_plan
from kubeboot.cluster.options import ADMIN_KUBECONFIGS, InitOptions, InitResult
from kubeboot.cluster.pod_traffic.check import TrafficCheck
from kubeboot.cluster.setup import existing_settings, preflight
from kubeboot.cluster.state import alone
from kubeboot.cluster.state.holding import Past
from kubeboot.cluster.state.verdict import Verdict
from kubeboot.cluster.workloads import own_checks
from kubeboot.components.credentials import bootstrap_token
from kubeboot.components.load_balancer import haproxy
from kubeboot.components.network import other_pod_network
from kubeboot.components.node import placement
from kubeboot.config import endpoint, node_cidrs
from kubeboot.engine.events import Emit, Notice
from kubeboot.engine.plan import Plan
from kubeboot.engine.scheduler import Outcome
from kubeboot.engine.values import Secret
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.host.model import Facts
from kubeboot.kube.bootstrap import bootstrap_tokens
from kubeboot.kube.clients import http, readiness
from kubeboot.kube.clients.api import Api, LazyApi
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.records import kubeboot_version
from kubeboot.operations.setup import init_planning, init_settings, local_revival, second_cluster
from kubeboot.operations.setup.init_planning import Prepared
from kubeboot.operations.setup.init_settings import Settings
from kubeboot.pki import addresses


def init(options: InitOptions, emit: Emit) -> InitResult:
    """Run all phases of `kubeboot init`, which creates a cluster or changes the settings of an existing one.

    Raises before any change if the options cannot be applied to this machine or its cluster.
    """
    sources.require_paths(options.spec.artifacts)
    host = LocalView()
    facts = preflight.require_ip(options.spec, "control_plane", host.facts(), host, options, emit)
    if facts.uid != 0:
        return _init_without_root(options, host, facts, emit)
    verdict, ready = _examine(host, facts)
    (own,) = verdict.evidence.read
    wanted, revived = init_settings.resolve(options, host, facts, ready, emit), 0
    if (ready is None or verdict.keys.wrong) and own.past is Past.SERVED:
        revival = local_revival.revive(options, wanted, verdict, host, facts, emit)
        if revival is None:
            return _previewed(wanted)
        wanted, ready, revived = revival.settings, revival.api, revival.changed
    second_cluster.refuse(dataclasses.replace(options, spec=wanted.spec), host, wanted.node.address)
    wanted = _with_rendering(options, wanted, ready, emit)
    run = _prepare(options, wanted, host, facts, emit)
    plan, access = init_planning.plan(run, host, own, ready)
    if ready and not revived:
        spec, node = wanted.spec, wanted.node
        own_checks.require_for_repeat(plan, spec, options.spec, node, host, ready, access, options, emit)
    return _apply(run, plan, host, emit, access, revived)


def _init_without_root(options: InitOptions, host: LocalView, facts: Facts, emit: Emit) -> InitResult:
    """Preflight reports that the user is not root, but a dry run still shows a plan."""
    run = _prepare(options, init_settings.resolve_without_root(options, host, facts), host, facts, emit)
    return _apply(run, init_planning.plan_without_root(run), host, emit)


def _examine(host: LocalView, facts: Facts) -> tuple[Verdict, Api | None]:
    """Return what this machine shows, and a ready API server of its cluster. Raise if `init` must not run."""
    unfinished_repair.require_none(host)
    member = membership.find(host)
    membership.require_init_allowed(member)
    verdict = alone.decide(host, facts)
    (own,) = verdict.evidence.read
    own_server = existing_settings.local_api_server(host)
    apis = [cluster_access.lazy_api(host, ADMIN_KUBECONFIGS)] if own_server or member else []
    if lost := alone.find_lost_data(own):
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
        raise alone.explain_loss(verdict, host, lost)
    return verdict, None if isinstance(api, unknown.Unknown) else api


def _with_rendering(options: InitOptions, wanted: Settings, ready: Api | None, emit: Emit) -> Settings:
    taints = [key for key, _, _ in wanted.node.all_taints]
    spec = rendering.with_rendering(wanted.spec, emit, dry_run=options.dry_run, api=ready, taints=taints)
    return dataclasses.replace(wanted, spec=spec)


def _prepare(options: InitOptions, wanted: Settings, host: LocalView, facts: Facts, emit: Emit) -> Prepared:
    """Choose where binaries and images come from, and run preflight."""
    source = artifact_source.select(wanted.spec, facts.arch, emit, dry=options.dry_run)
    installation = init_settings.run_preflight(options, wanted, host, facts, emit, source.catalog())
    api = cluster_access.lazy_api(host, ADMIN_KUBECONFIGS, wanted.own_server)
    return Prepared(options, wanted, source, installation, api)


def _apply(
    run: Prepared,
    plan: Plan,
    host: LocalView,
    emit: Emit,
    access: ClusterAccess | None = None,
    revived: int = 0,
) -> InitResult:
    """Run the plan, and check that the cluster works. `revived` counts the changes of a revival."""
    options, api, spec, node = run.options, run.api, run.settings.spec, run.settings.node
    if options.dry_run:
        dry_run(plan, node.name, host, api, emit, cluster=access)
        return _previewed(run.settings)
    target = LocalHost(node.name)
    outcome = run_plan(plan, target, api, emit, cluster=access)
    outcome = dataclasses.replace(outcome, changed=outcome.changed + revived)
    own_checks.announce_pools(node, api)
    if outcome.changed:
        kubeboot_version.record(api)
    if options.certificate_key is not None:
        cluster_access.upload_shared_files(api, target, options.certificate_key.reveal())
    # Dedicated load balancers can only join after this command.
    waits = outcome.changed > 0 and not endpoint.runs_haproxy(spec, "load_balancer")
    problem = endpoint_check.check(api, host, spec, emit, waits=waits)
    unchecked = TrafficCheck(spec, api, emit, options.skip).require(node.name, target)
    _warn_of_stranded_workers(run.settings, emit)
    result = _result(run, outcome)
    return dataclasses.replace(result, endpoint_problem=problem, unchecked=unchecked)


def _warn_of_stranded_workers(settings: Settings, emit: Emit) -> None:
    """A worker's haproxy learns new addresses from an API server, so it cannot follow the only one."""
    others = [node for node in settings.existing.peers if node.name != settings.node.name]
    is_only = not any(node.control_plane for node in others)
    if settings.has_moved and others and is_only and endpoint.runs_haproxy(settings.spec, "worker"):
        names = shortened([node.name for node in others])
        text = (
            f"these workers may still use this machine's former address: {names};"
            " run on each the command that `sudo kubeboot token create --print-join-command` prints"
        )
        emit(Notice("warning", text))


def _previewed(wanted: Settings) -> InitResult:
    return InitResult(0, 0, 0.0, endpoint=endpoint.control_plane_endpoint(wanted.spec, wanted.node.address))


def _result(run: Prepared, outcome: Outcome) -> InitResult:
    """Build the result, with the join commands that can work, unless the token was skipped."""
    spec, node, api, key = run.settings.spec, run.settings.node, run.api, run.options.certificate_key
    result = InitResult(
        outcome.changed,
        outcome.ok,
        outcome.seconds,
        endpoint=endpoint.control_plane_endpoint(spec, node.address),
        single=spec.single,
        lacks_pod_network=other_pod_network.is_missing(api, spec, node.name),
        is_full=not node_cidrs.has_room_for_second_node(spec),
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
        join_command=None if result.is_full else command(),
        control_plane_join_command=None if key is None or result.is_full else command(key.reveal()),
        load_balancer_join_command=command(balancer_by=own_server) if has_load_balancers else None,
        token_expires=token.expires,
        lacks_worker=not spec.single and _is_alone_and_tainted(api),
    )


def _is_alone_and_tainted(api: Api) -> bool:
    nodes = placement.read_nodes(api)
    return len(nodes) == 1 and nodes[0].control_plane_taint is not None
