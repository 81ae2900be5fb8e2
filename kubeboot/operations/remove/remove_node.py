"""`kubeboot node remove`, which runs on one of the remaining control planes."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Mapping, Sequence

from kubeboot.base import errors, retries
from kubeboot.base.paths import ADMIN_CONF
from kubeboot.cluster.etcd import dedicated
from kubeboot.cluster.machine import affiliation, cluster_access, membership, own_cluster
from kubeboot.cluster.machine.run_plan import ClusterAccess, dry_run, run_plan
from kubeboot.cluster.options import NodeRemoveOptions, NodeRemoveResult
from kubeboot.cluster.setup import existing_settings
from kubeboot.cluster.workloads.guard import WorkloadGuard
from kubeboot.cluster.workloads.pool_checks import HealthChecks
from kubeboot.components.cluster import foreign_cluster
from kubeboot.components.etcd import external_etcd, local_member
from kubeboot.components.node import servers
from kubeboot.components.node.local_volumes import claims_on, describe_stranded
from kubeboot.components.node.server_clients import CheckedClients
from kubeboot.components.workloads.turns import Turn
from kubeboot.config import pools
from kubeboot.engine.events import Emit, Notice
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import View
from kubeboot.host.api import HostView
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.host.model import machine_addresses
from kubeboot.kube.clients.api import Api, ApiView, Object
from kubeboot.kube.clients.client import Client
from kubeboot.kube.etcd.etcd_api import Etcd, Member, NoEtcd
from kubeboot.kube.objects import cluster, machine_identity, member_names, object_status
from kubeboot.kube.objects.cluster import cluster_spec
from kubeboot.kube.objects.machine_identity import MachineIdentity
from kubeboot.kube.records import kubeboot_version
from kubeboot.kube.records.load_balancers import Entry
from kubeboot.migrations.load_balancers import unregistered
from kubeboot.operations.remove import etcd_leader, load_balancer
from kubeboot.pki import addresses as pki_addresses
from kubeboot.plans import leave


def remove(options: NodeRemoveOptions, emit: Emit) -> NodeRemoveResult:
    """Remove a machine from etcd and the API. `kubeboot reset` cleans the machine itself."""
    cluster = _connect(options.kubeconfig, emit)
    host, api, etcd = cluster.host, cluster.api, cluster.etcd
    balancers = load_balancer.find_meant(options.node, api, cluster_spec(api))
    members = etcd.members() if cluster.stacked else ()
    removed = find_removed_node(
        options.node, api, members, balancers, lambda each: etcd.health_problem(each) is None
    )
    if balancers and not removed.exists:
        plan = _plan_load_balancer(options, cluster, balancers[0], emit)
    else:
        _require_another(removed, cluster)
        plan = (
            _plan(options, cluster, removed)
            if removed.exists
            else _plan_other(options, cluster, removed, emit)
        )
    access = ClusterAccess(api, etcd)
    checks, is_drained = (
        _create_checks(options, api, removed, emit),
        removed.node is not None and not options.force,
    )
    machines = {removed.name: removed.name} if is_drained else {}
    if options.dry_run:
        checks.require(machines, dry=True)
        dry_run(plan, host.name, host, api, emit, cluster=access)
        return NodeRemoveResult(0, 0, 0.0, 0)
    leave.require_possible(plan, View(host, api, etcd))
    lost = () if removed.node is None and removed.has_namesake else claims_on(api, removed.name)
    guard = WorkloadGuard(api, "remove", options.workloads, emit, checks)
    if is_drained:
        checks.require_known(machines)
        guard.begin({removed.name})
        guard.before(machines, leaves=True)
    with guard.turn(removed.name) as turn:
        plan = _plan(options, cluster, removed, turn) if removed.node is not None else plan
        outcome = run_plan(plan, LocalHost(host.name), api, emit, cluster=access)
    is_repair = options.force or (removed.exists and turn is None)
    if outcome.changed:
        kubeboot_version.record(api)
    voters = dedicated.warn_if_even(etcd, emit) if cluster.stacked else 0
    _warn_of_endpoint(removed, api, emit)
    if lost:
        emit(Notice("warning", describe_stranded(removed.name, lost)))
    if removed.node is not None and object_status.is_ready(removed.node):
        emit(Notice("info", f"`kubeboot reset` on {removed.name} removes kubeboot from that machine"))
    guard.after()
    if not is_repair:
        guard.finish()
    return NodeRemoveResult(outcome.changed, outcome.ok, outcome.seconds, voters)


def _create_checks(
    options: NodeRemoveOptions, api: ApiView, removed: RemovedNode, emit: Emit
) -> HealthChecks:
    if removed.node is None or options.force:
        return HealthChecks(api, options.workloads, emit)
    stored, role = cluster_spec(api).pools, "worker" if removed.is_worker else "control-plane"
    own = (pools.ALL, role, *options.read_pools(api, removed.node)) if stored else ()
    return HealthChecks(api, options.workloads, emit, stored, None, lambda _: own)


@dataclasses.dataclass(frozen=True)
class _Cluster:
    """The cluster, and how this control plane, `own_node`, reaches it. `authority`: its CA certificate."""

    host: LocalView
    own_node: str
    own_addresses: tuple[str, ...]
    authority: bytes
    api: Api
    etcd: Etcd
    control_planes: tuple[str, ...]
    stacked: bool


_KUBEADM_HINT = "to remove a kubeadm worker, run `kubectl drain NODE`, then `kubectl delete node NODE`"
_OF_MEMBER = ("remove/clients", "remove/etcd", "remove/endpoint")
_NOUNS = {
    "": "Node and no etcd member",
    member_names.NODE: "Node",
    member_names.ETCD: "etcd member",
    member_names.LOAD_BALANCER: "registered load balancer",
}


def _connect(kubeconfig: str, emit: Emit) -> _Cluster:
    host = LocalView()
    foreign_cluster.require_none(host, hint=_KUBEADM_HINT)
    if not own_cluster.is_control_plane(host):
        raise errors.PreflightFailed(
            "`kubeboot node remove` must run on a control plane, and this machine is not one",
            hint="run this on a control plane",
        )
    api, stacked = local_api_or_endpoint(host, kubeconfig), external_etcd.read_manifest(host) is None
    own_addresses = machine_addresses(host.facts())
    credentials = own_cluster.etcd_credentials(host) if stacked else {}
    try:
        control_planes = tuple(address for address, _ in cluster.control_planes(api))
    except errors.Unreachable:
        if stacked:
            _require_quorum(host, credentials)
        raise
    if api.server != existing_settings.local_api_server(host) and own_cluster.is_other_cluster(host, api):
        raise errors.Occupied(
            f"{kubeconfig} leads to {affiliation.describe(cluster_spec(api))}, to which this machine does "
            "not belong; nothing was changed",
            hint="run this on a control plane of that cluster; if you mean this machine's own cluster, "
            "check its API server with `sudo kubeboot doctor`",
            reason=affiliation.OTHER_CLUSTER,
        )
    etcd: Etcd = NoEtcd()
    if stacked:
        tell = lambda text: emit(Notice("info", text))  # noqa: E731
        hosts = [*own_addresses, *control_planes]
        etcd = cluster_access.connect_etcd(credentials, hosts, api, host.name, tell=tell)
    member = membership.find(host)
    own_node = (member.node if member else None) or host.name
    authority = own_cluster.read_authority(host)
    return _Cluster(host, own_node, own_addresses, authority, api, etcd, control_planes, stacked)


def _require_another(removed: RemovedNode, cluster: _Cluster) -> None:
    """Raise UsageProblem if the machine to remove is this one, which must use `kubeboot reset` instead."""
    if removed.name != cluster.own_node:
        return
    if set(cluster.control_planes) <= set(cluster.own_addresses):
        raise errors.UsageProblem(
            f"{removed.name} is this machine, and no other control plane responds",
            hint="removing it would destroy the cluster: join another control plane first "
            "(`kubeboot join --help`)",
        )
    raise errors.UsageProblem(
        f"{removed.name} is this machine", hint="to remove this machine, run `kubeboot reset` instead"
    )


def _plan(
    options: NodeRemoveOptions, cluster: _Cluster, removed: RemovedNode, turn: Turn | None = None
) -> Plan:
    own, spec = cluster.own_addresses, cluster_spec(cluster.api)
    serves = not {*removed.identity.addresses}.isdisjoint(cluster.control_planes)
    leaving = leave.describe(
        removed.name,
        removed.identity,
        [address for address in cluster.control_planes if address in own] or own[:1],
        cluster.authority,
        spec,
        is_server=serves or not removed.is_worker,
        stacked=cluster.stacked,
        clients=CheckedClients(),
        claimed=removed.claimed,
    )
    draining = leave.Draining(options.drain_timeout.total_seconds(), options.ignore_preflight, turn)
    title = f"{removed.name}: remove it from {affiliation.describe(spec)}"
    plan = leave.plan_removal(cluster.host.name, leaving, None if options.force else draining)
    if removed.has_namesake:
        plan = plan.without(leave.BY_NAME) if removed.node else plan.only(lambda step: step.id in _OF_MEMBER)
    return dataclasses.replace(plan, title=title)


def _plan_load_balancer(options: NodeRemoveOptions, cluster: _Cluster, entry: Entry, emit: Emit) -> Plan:
    spec = cluster_spec(cluster.api)
    load_balancer.check_removal(entry, spec, cluster.host, emit, force=options.force)
    plan = leave.plan_load_balancer_removal(cluster.host.name, entry)
    return dataclasses.replace(plan, title=f"{entry.name}: remove it from {affiliation.describe(spec)}")


def _plan_other(options: NodeRemoveOptions, cluster: _Cluster, removed: RemovedNode, emit: Emit) -> Plan:
    """Plan for a machine of which the cluster has no trace."""
    kind, name = member_names.split(options.node)
    emit(Notice("info", f"there is no {_NOUNS[kind]} named {name}"))
    plan = _plan(options, cluster, removed)
    if kind not in ("", member_names.NODE):
        plan = plan.only(lambda step: False)
    may_be_balancer = kind in ("", member_names.LOAD_BALANCER)
    entry = unregistered(name, cluster_spec(cluster.api)) if may_be_balancer else None
    steps = leave.plan_load_balancer_removal(cluster.host.name, entry).steps if entry else ()
    return dataclasses.replace(plan, steps=(*plan.steps, *steps))


def _warn_of_endpoint(removed: RemovedNode, api: ApiView, emit: Emit) -> None:
    """The endpoint stays if only the Node has claimed it, although that may have been true."""
    host = pki_addresses.host_of(cluster_spec(api).control_plane_endpoint or "")
    if not removed.is_worker and host in removed.claimed and host not in removed.identity.addresses:
        text = f"the endpoint stays at {host}, which only the Node has claimed as its address"
        emit(Notice("warning", f"{text}; if nothing serves the API there, change controlPlaneEndpoint"))


def local_api_or_endpoint(host: HostView, kubeconfig: str) -> Client:
    """Return the local API server if it is ready, because the endpoint may be the removed machine.

    A kubeconfig that the user specified is used unchanged.
    """
    server = existing_settings.local_api_server(host) if kubeconfig == ADMIN_CONF else None
    if server is not None:
        own_api = cluster_access.connect_with_kubeconfig(kubeconfig, server)
        with retries.briefly():
            if own_api.readiness_problem() is None:
                return own_api
    return cluster_access.connect_with_kubeconfig(kubeconfig)


def _require_quorum(host: HostView, credentials: Mapping[str, bytes]) -> None:
    """Raise Unreachable if etcd's members respond, but have no leader."""
    own = local_member.find_member(host)
    problem = (
        etcd_leader.find_problem(credentials, (own.address, *etcd_leader.other_voters(host))) if own else None
    )
    if isinstance(problem, etcd_leader.NoLeader):
        raise errors.Unreachable(
            "etcd has lost quorum: the cluster accepts no changes",
            hint=etcd_leader.REPAIR,
            reason=problem.reason,
        )


# Finding the machine that the user means. Its Node, its etcd member or both may still exist.


@dataclasses.dataclass(frozen=True)
class RemovedNode:
    """The machine to remove, and its Node, if it has one. `exists`: it has a Node or an etcd member."""

    name: str
    node: Object | None
    identity: MachineIdentity
    exists: bool
    claimed: tuple[str, ...] = ()
    """The addresses of its Node that no other machine has. Those in `identity` are confirmed."""
    has_namesake: bool = False
    """Whether a Node or a control plane that stays has the same name."""

    @property
    def is_worker(self) -> bool:
        """Whether it has a Node, but neither an etcd member nor the control plane's label."""
        if self.node is None or self.identity.member_id:
            return False
        return cluster.CONTROL_PLANE_LABEL not in (self.node["metadata"].get("labels") or {})


def find_removed_node(
    text: str,
    api: ApiView,
    members: Iterable[Member],
    balancers: Sequence[Entry] = (),
    is_healthy: Callable[[Member], bool] = lambda _: True,
) -> RemovedNode:
    """Return the machine with this name, address, or etcd member ID, or one that does not exist.

    Raise UsageProblem (KB_WHICH_NODE) if the text can mean several members, including the `balancers`.
    """
    kind, name = member_names.split(text)
    nodes = {str(n["metadata"]["name"]): n for n in api.list("v1", "Node", keep=cluster.without_images)}
    records = servers.read(api, cluster.control_planes(api), members, is_healthy)
    found: dict[str, tuple[str, RemovedNode]] = {}
    for each in nodes:
        if text == member_names.of_node(each) or (not kind and _is_meant(name, each, nodes[each], records)):
            where = "".join(f" at {at}" for at in cluster.node_addresses(nodes[each])[:1])
            found[member_names.of_node(each)] = f"the Node {each}{where}", _of_node(each, nodes, records)
    for one in records.members:
        exact = machine_identity.exact_name(one)
        is_new = all(machine.identity.member_id != one.id for _, machine in found.values())
        if is_new and (text == exact if kind else machine_identity.is_meant(name, one)):
            found[exact] = machine_identity.describe(one), _of_member(one, nodes, records)
    candidates = {exact: what for exact, (what, _) in found.items()} | {
        member_names.of_load_balancer(where): f"the load balancer {entry.name} at {where}"
        for entry in balancers
        if not entry.is_removed and (where := entry.address or entry.name)
    }
    if len(candidates) > 1:
        raise member_names.ambiguous(text, "sudo kubeboot node remove", candidates)
    if found:
        return next(iter(found.values()))[1]
    if kind:
        return (
            _of_node(name, {}, records)
            if kind == member_names.NODE
            else RemovedNode("", None, MachineIdentity(), False)
        )
    typed = (name,) if pki_addresses.is_ip(name) else ()
    return RemovedNode(name, None, records.identify(name, typed or records.addresses(name), typed), False)


def _is_meant(text: str, name: str, node: Object, records: servers.Servers) -> bool:
    """A control plane's Node cannot attract its removal by claiming a further address."""
    claimed = cluster.node_addresses(node)
    return text == name or (text in claimed and text in (records.addresses(name) or claimed))


def _of_node(name: str, nodes: Mapping[str, Object], records: servers.Servers) -> RemovedNode:
    node = nodes.get(name)
    claimed = cluster.node_addresses(node) if node else ()
    identity = records.identify(name, claimed)
    others = {
        *servers.hosts(each for each in records.members if each.name not in ("", name)),
        *(address for other in nodes if other != name for address in cluster.node_addresses(nodes[other])),
    }
    own = tuple(address for address in claimed if address not in others)
    exists = bool(node or identity.member_id)
    return RemovedNode(name, node, identity, exists, own, records.runs_elsewhere(name, claimed))


def _of_member(member: Member, nodes: Mapping[str, Object], records: servers.Servers) -> RemovedNode:
    """Return the member's machine, with its Node if it has one."""
    if (
        member.name in nodes
        and (own := _of_node(member.name, nodes, records)).identity.member_id == member.id
    ):
        return own
    name, hosts = member.name or local_member.host_of(member.peer_urls[0]), servers.hosts((member,))
    has_namesake = name in nodes or sum(each.name == name for each in records.members) > 1
    return RemovedNode(
        name, None, MachineIdentity(member.name, member.id, addresses=hosts), True, (), has_namesake
    )
