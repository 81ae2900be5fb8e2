"""Resolves the settings of a cluster and of one machine from a request and from what exists.

Every command uses these pure functions, and differs only in how it reads their inputs. This is why `init`,
`join` and `up` plan the same for one configuration.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Mapping, Sequence

from kubeboot.base import errors
from kubeboot.components.kubelet.config import may_register
from kubeboot.config import (
    complete,
    destinations,
    endpoint,
    existing_cluster,
    new_cluster,
    node_cidrs,
    own_address,
    placeholders,
    pools,
    removals,
    stored_pools,
)
from kubeboot.config.etcd_access import with_local_etcd
from kubeboot.config.node import ROLES, NodeSettings, Role
from kubeboot.config.problems import Problem
from kubeboot.config.rules import all_rules, pool_members
from kubeboot.config.spec import ClusterSpec, HostEntry, MachineSettings, NodeOptions, Placement
from kubeboot.host.model import Facts, machine_addresses
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.pki import addresses
from kubeboot.plans import node_marks, node_settings


@dataclasses.dataclass(frozen=True)
class Request:
    """The settings that the user requests. Unset fields keep their values in an existing cluster."""

    spec: ClusterSpec
    skipped_phases: Collection[str] = ()
    default_conflicts: Sequence[Problem] = ()
    """Conflicts with default values, which are errors only for a new cluster."""
    changes_cluster: bool = True
    """False for `join`, which sets only the settings of its own machine."""
    has_inferred_endpoint: bool = False
    """The endpoint in `spec` follows from the inventory, so it does not replace a stored one."""
    has_etcd_machines: bool = False
    """The run manages the machines of `etcd.external`, so the other settings of etcd apply to them."""


@dataclasses.dataclass(frozen=True)
class NoCluster:
    """There is no cluster yet. `has_ca`: the first machine was given a cluster's CA, as for a restore."""

    has_ca: bool = False
    has_keys: bool = False
    """It also has the key that signs ServiceAccount tokens, so the settings may be a lost cluster's."""


@dataclasses.dataclass(frozen=True)
class ExistingCluster:
    """The stored settings of a cluster, and where its machines are."""

    spec: ClusterSpec
    nodes: Sequence[NodeInfo] = ()
    moved: Mapping[str, str | None] = dataclasses.field(default_factory=dict)
    """Maps former control plane addresses to current ones. None stands for the local machine's address."""
    primary_address: str | None = None
    """The address of the lead, which stores the settings; None for the local machine."""
    node_options: NodeOptions | None = None
    """The section `node` that `up` has stored for all machines."""
    staged: ClusterSpec | None = None
    """`spec` with the otherwise immutable settings that this run changes in stages."""
    may_recreate: bool = True
    keeps_destinations: bool = False
    """`spec` may lack a destination of snapshots that the cluster has, as that of an older backup does."""


def resolve_cluster(request: Request, cluster: ExistingCluster | NoCluster) -> ClusterSpec:
    """Return the settings that the cluster will have. Raise ConfigInvalid if they are not allowed."""
    spec, own = _resolve_cluster(request, cluster), request.spec.placement
    for problem in pool_members.check_known((), (*own.listed, *own.claimed), spec.pools):
        raise errors.ConfigInvalid(problem.message, hint=str(problem.fix), reason="KB_POOL")
    return spec


def _resolve_cluster(request: Request, cluster: ExistingCluster | NoCluster) -> ClusterSpec:
    if isinstance(cluster, NoCluster):
        placeholders.require_none(request.spec)
        existing_cluster.require_no_default_conflicts(request.default_conflicts)
        new_cluster.require_version(request.spec, has_ca=cluster.has_ca)
        destinations.require_recipients(request.spec, request.spec if cluster.has_keys else None)
        return new_cluster.with_defaults(request.spec, request.skipped_phases)
    stored = with_current_endpoint(cluster.staged or cluster.spec, cluster.moved)
    spec = existing_cluster.apply_changes(stored, request.spec, may_recreate=cluster.may_recreate)
    if request.changes_cluster:
        if request.spec.notation.placeholders:
            known = complete.shown(stored.model_copy(update={"node": cluster.node_options or stored.node}))
            placeholders.require_stored(request.spec, known, has_addons=bool(cluster.nodes))
        spec = _with_endpoint(spec, _choose_endpoint(request, stored, spec, cluster.nodes))
    else:
        spec = _with_stored_delivery(existing_cluster.joining_spec(stored, request.spec), stored)
    change = (with_current_endpoint(cluster.spec, cluster.moved), spec)
    existing_cluster.require_no_new_problems(
        *(map(with_local_etcd, change) if request.has_etcd_machines else change)
    )
    destinations.require_recipients(spec, spec if cluster.keeps_destinations else stored)
    if stored.open_firewall and not spec.open_firewall:
        spec = spec.removing((*spec.removed, ("openFirewall",)))
    if stored.control_plane_endpoint and not spec.control_plane_endpoint and cluster.primary_address:
        spec = _with_endpoint(spec, endpoint.control_plane_endpoint(spec, cluster.primary_address))
    planes = (node.addresses[0] for node in cluster.nodes if node.control_plane and node.addresses)
    spec = own_address.generalize(spec, (*planes, *cluster.moved))
    return spec if cluster.node_options is None else over_node_options(spec, cluster.node_options)


def _with_stored_delivery(spec: ClusterSpec, stored: ClusterSpec) -> ClusterSpec:
    """`join` does not use the setting, but a control plane records it in its copy of the configuration."""
    if spec.artifacts.delivery == stored.artifacts.delivery:
        return spec
    artifacts = spec.artifacts.model_copy(update={"delivery": stored.artifacts.delivery})
    return spec.model_copy(update={"artifacts": artifacts})


def with_current_endpoint(existing: ClusterSpec, moved: Mapping[str, str | None]) -> ClusterSpec:
    """Return the spec with a default endpoint moved to its control plane's new address."""
    host, port = addresses.split(existing.control_plane_endpoint or "", 0)
    if host not in moved or port != endpoint.default_port(existing):
        return existing
    current = moved[host]
    return _with_endpoint(existing, addresses.join(current, port) if current else None)


def _with_endpoint(spec: ClusterSpec, value: str | None) -> ClusterSpec:
    is_same = value == spec.control_plane_endpoint
    return spec if is_same else spec.model_copy(update={"control_plane_endpoint": value})


def _choose_endpoint(
    request: Request, stored: ClusterSpec, merged: ClusterSpec, nodes: Sequence[NodeInfo]
) -> str | None:
    """Return the requested endpoint, or else the stored one unless it is removed; None means the default."""
    requested, current = request.spec.control_plane_endpoint, stored.control_plane_endpoint
    if not current or (requested and not request.has_inferred_endpoint):
        return requested
    host, port = addresses.split(current, 0)
    virtual_ip = endpoint.virtual_ip(merged)
    is_control_plane = any(node.control_plane and host in node.addresses for node in nodes)
    is_default = is_control_plane and port == endpoint.default_port(stored)
    is_removed = removals.covers(merged.removed, "controlPlaneEndpoint") and not is_default
    former_ip = endpoint.virtual_ip(stored)
    if is_removed or (virtual_ip != former_ip and (is_default or host == former_ip)):
        return None if virtual_ip else requested
    return current


def over_node_options(spec: ClusterSpec, existing: NodeOptions) -> ClusterSpec:
    """Fill in the existing node options that the spec neither sets nor removes."""
    kept = removals.apply(ClusterSpec(node=existing), spec.removed, ClusterSpec()).node
    given = {name for name in spec.node.model_fields_set if getattr(spec.node, name) is not None}
    node = existing_cluster.merge(kept, NodeOptions.model_construct(given, **dict(spec.node)))
    labels = (("node", "labels", name) for name in existing.labels if name not in node.labels)
    return spec.model_copy(update={"node": node}).removing((*spec.removed, *labels))


@dataclasses.dataclass(frozen=True)
class ExistingNode:
    """The existing Node of a machine."""

    name: str
    role: Role
    options: NodeOptions | None
    """The options in the kubelet's files; None if those files are gone, as after a reset."""
    addresses: Sequence[str] = ()
    """The addresses that the Node reports."""
    applied: ClusterSpec | None = None
    """The cluster's settings as they were last applied to this control plane."""
    pooled: frozenset[str] = frozenset()
    """The names of the labels and taints that the kubelet's files have from pools. `options` lacks them."""
    labels: Mapping[str, str] = dataclasses.field(default_factory=dict, compare=False)
    """The labels that the Node has now."""


@dataclasses.dataclass(frozen=True)
class Machine:
    """A machine, and the role that it should have."""

    facts: Facts
    role: Role
    node: ExistingNode | None = None
    route_source: str | None = None
    """The address from which the machine reaches the cluster."""
    is_running: bool = False
    """Whether the machine is already part of a cluster that responds."""
    applied: ClusterSpec | None = None
    """The settings that were last applied to a dedicated etcd machine."""
    own: NodeOptions | None = None
    """The part of the section `node` that is for this machine alone; None if the run does not know it."""


def resolve_machine(
    spec: ClusterSpec, machine: Machine, *, stored: ClusterSpec | None = None
) -> tuple[ClusterSpec, NodeSettings]:
    """Return the spec with this machine's node options, and the node settings derived from it.

    `spec` is the result of `resolve_cluster`. `stored`: the cluster's settings, if this run may change them.
    """
    spec = spec.placed(pools.over_recorded(spec.placement, _recorded(spec, machine), machine.role))
    existing, keeps_taints, requested_labels = machine.node, False, spec.node.labels
    former_taints: tuple[tuple[str, str, str], ...] = ()
    if existing is not None:
        options = existing.options or NodeOptions()
        taints = tuple((taint.key, taint.value, taint.effect) for taint in options.taints or ())
        has_default_taints = set(taints) <= {node_settings.CONTROL_PLANE_TAINT}
        earlier = (each for each in (stored, existing.applied) if each is not None)
        changes_single = has_default_taints and any(each.single != spec.single for each in earlier)
        has_new_taints = sets_taints(spec) or changes_single or existing.role != machine.role
        keeps_taints = existing.options is not None and not has_new_taints
        former_taints = taints if sets_taints(spec) else ()
        # A label in these files can be removed from the Node, so only those count that a kubelet may set.
        own_labels = {name: value for name, value in options.labels.items() if may_register(name)}
        kept = {"taints": options.taints if keeps_taints else None, "labels": own_labels}
        options = options.model_copy(update=kept)
        spec = _as_existing_node(spec, existing, options, machine.facts)
    node = node_settings.derive(spec, machine.facts, machine.role, machine.route_source)
    if machine.role == "control_plane":
        spec = own_address.generalize(spec, (node.address,))
    labels = {str(path[2]) for path in spec.removed if path[:-1] == ("node", "labels")}
    applied = machine.applied or (existing.applied if existing else None)
    node = dataclasses.replace(
        node,
        has_pool_record=bool(machine.facts.pool_record),
        keeps_taints=keeps_taints,
        was_single=any(each.single for each in (stored, applied) if each) and not spec.single,
        former_taints=former_taints,
        inherited_labels=frozenset(spec.node.labels.keys() - requested_labels.keys()),
        former_labels=tuple(sorted(labels)),
        former_sans=_removed_sans(applied, spec) if applied else (),
        keeps_timeouts=machine.is_running,
    )
    found = existing or ExistingNode(node.name, node.role, None)
    return spec, node_marks.add(node, spec, stored, machine.own, found.pooled, found.labels)


def _recorded(spec: ClusterSpec, machine: Machine) -> Placement:
    """Return the machine's record, without its own settings if no host's entry could have had them."""
    found = stored_pools.parse_record(machine.facts.pool_record).placement
    if spec.placement.is_complete or not stored_pools.fields(found.own):
        return found
    role = next(name for name, each in ROLES.items() if each == machine.role)
    fields = {"name": "any", "role": role, "pools": (*found.claimed, *found.listed), **dict(found.own)}
    problems = all_rules.check(spec.model_copy(update={"hosts": (HostEntry(**fields),)}))
    is_valid = all(problem.path[:1] != ("hosts",) for problem in problems)
    return found if is_valid else dataclasses.replace(found, own=MachineSettings())


def sets_taints(spec: ClusterSpec) -> bool:
    """Return whether the configuration decides about a Node's taints."""
    return spec.node.taints is not None or removals.covers(spec.removed, "node", "taints")


def _removed_sans(before: ClusterSpec, after: ClusterSpec) -> tuple[str, ...]:
    old, new = (
        (spec.api_server.cert_sans, spec.etcd.server_cert_sans, spec.etcd.peer_cert_sans)
        for spec in (before, after)
    )
    return tuple(name for names, kept in zip(old, new, strict=True) for name in names if name not in kept)


def _as_existing_node(
    spec: ClusterSpec, node: ExistingNode, options: NodeOptions, facts: Facts
) -> ClusterSpec:
    """Keep a Node's name, and those of its addresses that the machine still has."""
    own = machine_addresses(facts)
    address = next((each for each in (options.advertise_address, *node.addresses) if each in own), None)
    reported = (each for each in node.addresses[1:] if ":" in each and node_cidrs.is_dual_stack(spec))
    ipv6_address = next((each for each in (options.ipv6_address, *reported) if each in own), None)
    identity = {
        "name": node.name,
        "advertise_address": spec.node.advertise_address or address,
        "ipv6_address": spec.node.ipv6_address or ipv6_address,
    }
    merged = over_node_options(spec, options)
    return merged.model_copy(update={"node": merged.node.model_copy(update=identity)})
