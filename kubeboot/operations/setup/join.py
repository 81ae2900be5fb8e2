"""`kubeboot join` on this machine."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import os
from collections.abc import Mapping

from kubeboot.artifacts import sources
from kubeboot.artifacts.api import Source
from kubeboot.base import errors
from kubeboot.cluster.etcd import dedicated
from kubeboot.cluster.etcd import local as etcd_local
from kubeboot.cluster.machine import (
    affiliation,
    artifact_source,
    cluster_access,
    endpoint_check,
    membership,
    named_cluster,
    stored_version,
)
from kubeboot.cluster.machine.run_plan import ClusterAccess, dry_run, run_plan
from kubeboot.cluster.options import ADMIN_KUBECONFIGS, JoinOptions, JoinResult
from kubeboot.cluster.pod_traffic.check import TrafficCheck
from kubeboot.cluster.setup import existing_settings, moved_machine, packages, preflight, readable_passwords
from kubeboot.cluster.setup.open_firewalls import open_firewalls_if_blocked
from kubeboot.cluster.workloads import own_checks
from kubeboot.components.cluster import drill_machine, identity
from kubeboot.components.kubelet import kubeconfig, standalone
from kubeboot.components.network import other_pod_network
from kubeboot.config import endpoint, own_address
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Step
from kubeboot.host.api import CommandFailed
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.host.model import Facts, machine_addresses
from kubeboot.kube.bootstrap import discovery
from kubeboot.kube.clients import client
from kubeboot.kube.clients.api import Api
from kubeboot.kube.objects import cluster as kube_cluster
from kubeboot.kube.objects import environment
from kubeboot.kube.records import kubeboot_version, unfinished_changes
from kubeboot.migrations import steps as migrations
from kubeboot.migrations.load_balancers import NOT_PERMITTED, read_if_permitted
from kubeboot.operations.setup import rejoining_worker
from kubeboot.operations.setup.cluster_wait import ClusterWait
from kubeboot.pki import addresses, tokens
from kubeboot.plans import join as join_plan
from kubeboot.plans import new_machine, settings
from kubeboot.preflight.model import ClusterToJoin, PreflightContext
from kubeboot.steps import restarts


def join(options: JoinOptions, emit: Emit) -> JoinResult:
    """Run all phases of `kubeboot join`. A machine that joins again keeps its Node.

    Nothing is changed until the cluster CA is verified and the machine has passed preflight. The exceptions
    are opening firewalls that block access to the cluster, and installing packages that preflight needs.
    """
    drill_machine.refuse_early(LocalView())
    with contextlib.suppress(CommandFailed):  # Preflight reports that the user is not root.
        etcd_local.require_no_repair(LocalView())
    sources.require_paths(options.spec.artifacts)
    if not options.dry_run:
        open_firewalls_if_blocked(options.host, options.port, options.spec, options.role, emit, "join")
    wait = ClusterWait(options.wait, emit, awaits_token=options.awaits_token)
    api, authority = _discover(options, wait)
    cluster = wait.until(lambda: kube_cluster.read_facts(api, authority))
    named_cluster.require_configured(
        options.spec, named_cluster.Found(options.host, cluster.identity, cluster.spec)
    )
    machine = _read_machine(options, api, cluster, emit)
    moved_machine.require_original(machine.host, machine.node.name, machine.former_addresses, authority)
    if options.role == "control_plane":
        readable_passwords.refuse_new(
            machine.spec, cluster.spec, options.ignore_preflight, emit, dry=options.dry_run
        )
        machine = wait.until(functools.partial(_fetch_shared_files, machine))
    source = artifact_source.select(
        machine.spec, machine.facts.arch, emit, role=options.role, dry=options.dry_run
    )
    installation = _run_preflight(machine, source, emit)
    plan = _plan(machine, source).without(options.skip, strict=True)
    if machine.facts.uid == 0:
        plan = new_machine.shorten(plan, machine.host)
    plan = identity.add_to(plan, machine.node.name, machine.cluster.identity)
    if machine.facts.uid == 0:
        plan = migrations.add_to(plan, migrations.Machine(machine.host, machine.spec, machine.node))
    plan = packages.with_installation(plan, installation)
    local_api, access = _access(machine, emit)
    name, cluster_name = machine.node.name, machine.spec.cluster_name
    if machine.facts.uid == 0:
        spec, node, host = machine.spec, machine.node, machine.host
        own_checks.require_for_repeat(plan, spec, options.spec, node, host, local_api, access, options, emit)
    if options.dry_run:
        dry_run(plan, name, machine.host, local_api, emit, cluster=access)
        return JoinResult(0, 0, 0.0, name, cluster_name, role=options.role)
    target, version = LocalHost(name), machine.spec.kubernetes_version
    ignored = options.ignore_preflight
    with rejoining_worker.drained(plan, target, local_api, version, ignored, emit) as permitted:
        outcome = run_plan(permitted, target, local_api, emit, cluster=access)
    own_checks.announce_pools(machine.node, _as_kubelet(machine) or local_api)
    if outcome.changed and options.role == "control_plane":
        kubeboot_version.record(local_api)
    if options.role == "load_balancer" and read_if_permitted(machine.api) is None:
        emit(Notice("warning", NOT_PERMITTED))
    problem = ""
    if options.role == "worker":  # its Node is Ready, so its own path to the API works
        moved_machine.warn_of_recorded_address(machine.api, machine.host, machine.node, emit)
    else:
        problem = endpoint_check.check(local_api, machine.host, machine.spec, emit, waits=outcome.changed > 0)
    advice = ": join one more control plane"
    voters = dedicated.warn_if_even(access.etcd, emit, advice) if machine.runs_etcd else 0
    has_node = options.role != "load_balancer"
    return JoinResult(
        outcome.changed,
        outcome.ok,
        outcome.seconds,
        name,
        cluster_name,
        voters,
        role=options.role,
        lacks_pod_network=has_node and other_pod_network.is_missing(machine.api, machine.spec, name),
        endpoint_problem=problem,
        unchecked=_traffic_check(machine, local_api, emit).require(name, target) if has_node else "",
    )


def _traffic_check(machine: _Machine, api: Api, emit: Emit) -> TrafficCheck:
    return TrafficCheck(machine.spec, api, emit, machine.options.skip, _as_kubelet(machine))


def _as_kubelet(machine: _Machine) -> Api | None:
    """A worker does not use its own haproxy, whose pod may be taking over from the stand-in just now."""
    options = machine.options
    server = addresses.url(options.host, options.port)
    return (
        cluster_access.lazy_api(machine.host, (kubeconfig.PATH,), server)
        if options.role == "worker"
        else None
    )


@dataclasses.dataclass(frozen=True)
class _Machine:
    """This machine and the cluster that it joins.

    `api` has the permissions of the join token. `shared_files` has the files for a new control plane.
    """

    options: JoinOptions
    spec: ClusterSpec
    node: NodeSettings
    host: LocalView
    facts: Facts
    cluster: kube_cluster.ClusterFacts
    surroundings: ClusterToJoin
    api: client.Client
    shared_files: Mapping[str, bytes] = dataclasses.field(default_factory=dict, repr=False)

    @property
    def former_addresses(self) -> tuple[str, ...]:
        """The addresses of this machine's Node that the machine no longer has."""
        own = machine_addresses(self.facts)
        nodes = (peer for peer in self.surroundings.peers if peer.name == self.node.name)
        return tuple(address for node in nodes for address in node.addresses if address not in own)

    @property
    def runs_etcd(self) -> bool:
        """Whether this machine becomes an etcd member."""
        return self.options.role == "control_plane" and self.spec.etcd.external is None

    def administrator(self) -> client.Client:
        """Return an admin client for the API server through which this machine joins."""
        server = addresses.join(self.options.host, self.options.port)
        return cluster_access.connect_with_ca_key(self.shared_files, f"https://{server}")


def _discover(options: JoinOptions, wait: ClusterWait) -> tuple[client.Client, bytes]:
    address, token = addresses.join(options.host, options.port), tokens.parse(options.token.reveal())
    search = discovery.Discovery(address, token, options.ca_pins, tell=wait.report)
    try:
        return wait.until(lambda: discovery.discover(search))
    except errors.Unreachable as error:
        is_silent = error.reason == "KB_DISCOVERY_UNREACHABLE"
        if is_silent and options.host in machine_addresses(LocalView().facts()):
            error.hint = f"{options.host} is this machine; join through the address of another control plane"
        raise


def _read_machine(
    options: JoinOptions, api: client.Client, cluster: kube_cluster.ClusterFacts, emit: Emit
) -> _Machine:
    """Derive this machine's configuration from the cluster's; raise if it cannot join in this role."""
    host = LocalView()
    facts = host.facts()
    member = membership.find(host) if facts.uid == 0 else None
    if member is not None:
        affiliation.require_connectable(host, "this machine", affiliation.from_facts(cluster))
    membership.require_joinable(member, options.role)
    command = "join --control-plane" if options.role == "control_plane" else "join"
    unfinished_changes.require_allowed(command, cluster.changes)
    if member is not None:
        stored_version.require_current(host, cluster.spec)
    request = settings.Request(options.spec, changes_cluster=False)
    spec = settings.resolve_cluster(request, settings.ExistingCluster(cluster.spec))
    spec = own_address.generalize(spec, (address for address, _ in cluster.control_planes))
    if options.role == "load_balancer" and not endpoint.runs_haproxy(spec, "load_balancer"):
        raise errors.UsageProblem(
            f"this cluster cannot use --role lb: its loadBalancer.mode is `{spec.load_balancer.mode}`",
            hint="the mode is chosen when the cluster is created: `kubeboot init --load-balancer machines`",
            reason="KB_ROLE",
        )
    membership.require_same_name(member, options.spec.node.name)
    if member is not None and member.role == "load_balancer" and not spec.node.name:
        named = spec.node.model_copy(update={"name": standalone.read_name(host)})
        spec = spec.model_copy(update={"node": named})
    facts = preflight.require_ip(spec, options.role, facts, host, options, emit)
    if options.role == "worker":  # on a control plane, a kubelet flag must not move etcd and the API server
        spec = moved_machine.with_kubelet_address(spec, host, facts)
    surroundings = preflight.load_join_context(api, cluster)
    existing = existing_settings.read_node(host, member, surroundings.peers)
    has_node = existing is not None and any(peer.name == existing.name for peer in surroundings.peers)
    is_running = has_node or (member is not None and member.role == "load_balancer")
    machine = settings.Machine(facts, options.role, existing, host.route_source(options.host), is_running)
    spec, node = settings.resolve_machine(spec, dataclasses.replace(machine, own=options.spec.node))
    if options.role != "load_balancer":
        kube_cluster.require_free_name(api, node.name, facts.machine_id)
    return _Machine(options, spec, node, host, facts, cluster, surroundings, api)


def _fetch_shared_files(machine: _Machine) -> _Machine:
    """Add the certificates and keys that control planes share, and the spec's secret values."""
    external, key = machine.spec.etcd.external, machine.options.certificate_key
    files = cluster_access.obtain_shared_files(
        machine.api, machine.host, key, machine.cluster.authority, external
    )
    machine = dataclasses.replace(machine, shared_files=files)
    return dataclasses.replace(machine, spec=environment.with_values(machine.spec, machine.administrator()))


def _run_preflight(machine: _Machine, source: Source, emit: Emit) -> Step | None:
    """Raise PreflightFailed if this machine cannot join; see `preflight.require_ready`."""
    paths, files = cluster_access.shared_file_paths(machine.spec.etcd.external), machine.shared_files
    context = PreflightContext(
        machine.spec,
        machine.node,
        machine.facts,
        machine.host,
        environ=os.environ,
        cluster=machine.surroundings,
        new_files={path: files[name] for name, path in paths.items() if name in files},
        catalog=source.catalog(),
    )
    return preflight.require_ready(context, machine.options, emit)


def _plan(machine: _Machine, source: Source) -> Plan:
    spec, node, cluster = machine.spec, machine.node, machine.cluster
    if node.role == "worker":
        return join_plan.plan_worker(spec, node, source, cluster)
    if node.role == "load_balancer":
        return join_plan.plan_load_balancer(spec, node, source, cluster)
    cluster = kube_cluster.with_unavailable(cluster, machine.surroundings.peers)
    has_api_server = restarts.has_api_server(machine.host)
    return join_plan.plan_control_plane(
        spec, node, source, cluster, machine.shared_files, has_api_server=has_api_server
    )


def _access(machine: _Machine, emit: Emit) -> tuple[Api, ClusterAccess]:
    """Return the API client for the steps on this machine, and the clients for cluster-level steps.

    A new control plane's steps use its own API server; cluster-level steps use the one it joins through.
    """
    if machine.options.role != "control_plane":
        return machine.api, ClusterAccess()
    spec, node = machine.spec, machine.node
    own_server = addresses.url(node.address, spec.api_server.bind_port)
    own_api, admin = (
        cluster_access.lazy_api(machine.host, ADMIN_KUBECONFIGS, own_server),
        machine.administrator(),
    )
    if not machine.runs_etcd:
        return own_api, ClusterAccess(admin)
    hosts = [host for host, _ in machine.cluster.control_planes]
    tell = lambda text: emit(Notice("info", text))  # noqa: E731
    etcd = cluster_access.connect_etcd(machine.shared_files, hosts, admin, node.name, tell=tell)
    return own_api, ClusterAccess(admin, etcd)
