"""The task for one machine of a fleet: a plan, and the servers that its steps use."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping
from types import MappingProxyType

from kubeboot.base.paths import ADMIN_CONF, SUPER_ADMIN_CONF
from kubeboot.cluster.etcd import dedicated
from kubeboot.cluster.machine import affiliation, cluster_access, membership
from kubeboot.cluster.machine.run_plan import ClusterAccess
from kubeboot.cluster.setup import endpoint_network, existing_settings, preflight
from kubeboot.components.cluster import complete_record, identity
from kubeboot.components.credentials import shared_certs
from kubeboot.components.etcd import etcd_machine, local_member
from kubeboot.components.optional_addons import consent
from kubeboot.config import etcd_access, existing_cluster, pool_marks
from kubeboot.config.node import NodeSettings, Role
from kubeboot.config.spec import ClusterSpec, NodeOptions, Taint
from kubeboot.engine.plan import Plan
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.runs import hook_paths, kubespray_settings, own_nodes, worker_claims
from kubeboot.fleet.runs.delivery import ArtifactSources
from kubeboot.fleet.runs.etcd import EtcdMachines
from kubeboot.fleet.runs.hooks import Hooks
from kubeboot.kube.clients.api import Api, NoApi
from kubeboot.kube.etcd.etcd_api import CLIENT_PORT
from kubeboot.kube.objects import cluster as kube_cluster
from kubeboot.migrations import formats
from kubeboot.migrations import steps as migrations
from kubeboot.pki import addresses
from kubeboot.plans import init as init_plan
from kubeboot.plans import settings, up
from kubeboot.preflight.model import ClusterToJoin, Finding, PreflightContext
from kubeboot.steps import artifacts, restarts

NO_FILES: Mapping[str, bytes] = MappingProxyType({})
BEFORE, AFTER = ("before_host",), ("after_host",)
"""Hooks of every machine."""


@dataclasses.dataclass(frozen=True)
class Task:
    """A plan for one machine."""

    machine: ConnectedMachine
    on: str
    """The machine's name in the plan."""
    plan: Plan
    api: Api
    """The API for the machine's steps. A control plane uses its own API server."""
    access: ClusterAccess = dataclasses.field(default_factory=ClusterAccess)
    """The API server and etcd for cluster-wide steps."""
    node: NodeSettings | None = None
    """None if the machine is only reset, or only works on others."""
    is_member: bool = False
    """Whether the machine has already joined in this role."""
    former_addresses: tuple[str, ...] = ()
    """The addresses that the cluster has recorded for a member whose address has since changed."""
    shared_files: Mapping[str, bytes] = dataclasses.field(default_factory=dict, repr=False)
    """Certificates and keys that control planes share, by name."""
    etcd_is_later: bool = False
    """Whether an external etcd is not expected to respond yet."""
    etcd_peers: tuple[tuple[str, int], ...] = ()
    """The etcd members that a new one must reach."""
    lacks_images: bool = False
    """Whether the member's plan imports an image."""
    repairs_node: bool = False
    """Whether the member's Node is not working, and its plan changes the machine."""
    is_down: bool = False
    """Whether the member's kubelet, etcd or API server was not running when the run began."""
    disrupts_pods: bool = False
    """Whether the member's plan restarts its kubelet or containerd."""
    needs_drain: bool = False
    """Whether the member's plan deletes a checkpoint of its running kubelet."""

    @property
    def name(self) -> str:
        """The machine's name in the inventory."""
        return self.machine.name

    @property
    def joins_etcd(self) -> bool:
        """Whether this etcd machine has yet to become a voter, also after an interrupted join."""
        voters = {address for address, _ in self.etcd_peers}
        return not self.is_member or bool(voters and self.node and self.node.address not in voters)

    @property
    def is_control_plane(self) -> bool:
        """Whether the machine is a control plane or will become one."""
        return self.node is not None and self.node.role == "control_plane"


@dataclasses.dataclass(frozen=True)
class TaskFactory:
    """Creates the tasks of a run."""

    spec: ClusterSpec
    sources: ArtifactSources
    hooks: Hooks
    ignored: frozenset[str] = frozenset()
    """Preflight findings that are only warnings."""
    skip: frozenset[str] = frozenset()
    upgrading: bool = False
    """Whether the machines get another Kubernetes version."""
    signs_kubelets: bool = True
    """Whether control planes approve kubelet serving certificates, or will after this run."""
    is_new_cluster: bool = False
    cluster_id: str = ""
    """The ID that the machines record."""
    reconnects: bool = True
    """Whether the run may take over machines that have lost their cluster, as after a restore."""
    migrates: bool = False
    """Whether the run brings the state of the machines and the cluster to the current format."""
    cluster_format: int | None = formats.CURRENT
    """The format that the cluster has stored; None for a new cluster."""
    has_own_names: bool = True
    """Whether the user has named the machines. Otherwise they have reported their names themselves."""
    renewed_files: Mapping[str, bytes] = dataclasses.field(default_factory=dict, repr=False)
    """The successors of shared files, which all control planes get."""
    deletions: frozenset[str] = frozenset()
    """The API objects whose deletion has the consent that it needs."""
    declared: frozenset[tuple[str, ...]] | None = None
    """The settings of complete files, which a new cluster records."""

    def create_cluster(self, machine: ConnectedMachine, client_files: Mapping[str, bytes] = NO_FILES) -> Task:
        """Create a cluster on its first control plane. `client_files`: for dedicated etcd machines."""
        spec, node = self._settings(machine, None)
        plan = up.plan_first_control_plane(spec, node, self.sources.source_for(machine), client_files)
        plan = self._complete(machine, spec, node, plan, (*BEFORE, "before_init"), ("after_init", *AFTER))
        if self.declared is not None:
            plan = complete_record.add_to(plan, node.name, self.declared)
        access = _own_member(machine)
        if access is not None:
            plan = init_plan.with_member(plan, node)
        return Task(
            machine,
            node.name,
            plan,
            self._own_api(machine, node),
            access or ClusterAccess(),
            node,
            shared_files=client_files,
        )

    def set_up_etcd(self, machine: ConnectedMachine, etcd: EtcdMachines) -> Task:
        """Create etcd on its first dedicated machine, or join it."""
        hosts = dedicated.member_hosts(etcd.invitation)
        is_member = machine.name in etcd.members and etcd.invitation is not None
        spec, node = self._settings(machine, None, hosts[0] if hosts else None, is_running=is_member)
        merged = dedicated.merge_existing_settings(machine.view(), spec, upgrading=self.upgrading)
        merged = merged.model_copy(update={"pools": spec.pools})
        spec = _with_pod_network(etcd_access.with_machine_settings(spec, merged), spec)
        plan = self._complete(
            machine,
            spec,
            node,
            up.plan_etcd_machine(spec, node, self.sources.source_for(machine), etcd.invitation),
        )
        former = tuple(old for old, new in etcd.moved.items() if is_member and new == node.address)
        members = tuple((host, CLIENT_PORT) for host in hosts)
        return Task(
            machine, node.name, plan, NoApi(), etcd.access, node, is_member, former, etcd_peers=members
        )

    def prepare(self, machine: ConnectedMachine) -> Task:
        """Install everything that needs no cluster."""
        spec, node = self._settings(machine, None)
        plan = up.plan_preparation(spec, node, self.sources.source_for(machine))
        plan = self._complete(machine, spec, node, plan, after=()).without({identity.RECORD})
        return Task(machine, node.name, plan, NoApi(), node=node, etcd_is_later=True)

    def join(self, machine: ConnectedMachine, cluster: Cluster) -> Task:
        """Join an existing cluster, or bring a member to its described state."""
        require = affiliation.require_connectable if self.reconnects else affiliation.require_member
        require(machine.view(), machine.name, cluster.known)
        own_nodes.require_own(machine, cluster, has_own_name=self.has_own_names)
        own_nodes.require_not_reset(machine)
        is_member = _is_member(machine, cluster, machine.role)
        spec, node = self._settings(machine, cluster, is_running=is_member)
        source = self.sources.source_for(machine)
        wanted = up.with_requested_spec(spec, cluster.facts, signs_kubelets=self.signs_kubelets)
        others = cluster.access(node.name)
        former = cluster.former_addresses(machine.facts) if is_member else ()
        if node.role != "control_plane":
            if node.name in cluster.mislabelled:
                labels = (*node.former_labels, kube_cluster.CONTROL_PLANE_LABEL)
                node = dataclasses.replace(node, former_labels=labels)
            if node.role == "worker":
                node = self._with_checked_claims(machine, cluster, wanted.spec, node)
            plan = _PLANS[node.role](wanted.spec, node, source, wanted)
            plan = self._complete(machine, wanted.spec, node, plan)
            return Task(machine, node.name, plan, cluster.api, others, node, is_member, former)
        is_lead = machine.name == cluster.lead.name
        node = dataclasses.replace(
            node,
            other_addresses=(*node.other_addresses, *cluster.second_addresses(machine.facts)),
            mislabelled=cluster.mislabelled,
        )
        has_api_server = restarts.has_api_server(machine.view())
        shared_files = {**cluster.shared_files, **self.renewed_files}
        plan = up.plan_control_plane(
            wanted.spec, node, source, wanted, shared_files, is_lead, has_api_server=has_api_server
        )
        plan = self._complete(
            machine, wanted.spec, node, plan, after=("after_init", *AFTER) if is_lead else AFTER
        )
        api = cluster.api if is_lead else self._own_api(machine, node)
        return Task(machine, node.name, plan, api, others, node, is_member, former, shared_files)

    def _with_checked_claims(
        self, machine: ConnectedMachine, cluster: Cluster, spec: ClusterSpec, node: NodeSettings
    ) -> NodeSettings:
        """An adopted Node's former taints come from the Node itself, where no kubelet can change them."""
        if cluster.facts.adoption is None and settings.sets_taints(self._machine_spec(machine)):
            node = worker_claims.with_own_taints(node, machine, cluster)
        node = worker_claims.with_former_marks(node, machine, cluster)
        return worker_claims.with_refused_names(node, spec, machine.entry, cluster, self.hooks.inventory)

    def _complete(
        self,
        machine: ConnectedMachine,
        spec: ClusterSpec,
        node: NodeSettings,
        plan: Plan,
        before: tuple[str, ...] = BEFORE,
        after: tuple[str, ...] = AFTER,
    ) -> Plan:
        """Return the plan with the cluster ID, migrations, bundle and playbooks, without skipped phases."""
        plan = identity.add_to(plan.without(self.skip), node.name, self.cluster_id)
        plan = consent.add_to(plan, self.deletions)
        if self.migrates:
            plan = migrations.add_to(
                plan, migrations.Machine(machine.view(), spec, node), self.cluster_format
            )
        bundle = self.sources.bundle_to_send(machine.facts.arch)
        plan = plan if bundle is None else artifacts.with_bundle_first(plan, node.name, bundle)
        plan = self.hooks.add_to(plan, machine, node.name, before, after).without(self.skip)
        context = PreflightContext(spec, node, machine.facts, machine.view(), new_files=self._restored(node))
        return plan if "preflight" in self.skip else hook_paths.with_check(plan, context, self.ignored)

    def _restored(self, node: NodeSettings) -> Mapping[str, bytes]:
        """Return the user's files that the machine gets from a backup."""
        return NO_FILES

    def with_etcd_members(
        self,
        etcd: EtcdMachines,
        existing_spec: ClusterSpec,
        joining: Iterable[str] = (),
        removed: Iterable[str] = (),
    ) -> TaskFactory:
        """Return a factory with the client URLs of all future etcd members. See EtcdMachines."""
        return dataclasses.replace(
            self, spec=etcd.with_member_urls(self.spec, existing_spec, joining, removed)
        )

    def run_preflight(self, task: Task, cluster: Cluster | None) -> tuple[Finding, ...]:
        """Run all preflight checks of a machine."""
        machine = task.machine
        if "preflight" in self.skip or task.node is None:
            return ()
        if cluster is not None and task.node.is_node:
            kube_cluster.require_free_name(cluster.api, task.node.name, machine.facts.machine_id)
        findings = preflight.run_checks(self.preflight_context(task, task.node, cluster), self.ignored)
        findings = hook_paths.postponed(findings, task.plan, machine.view())
        if task.is_member and (machine.facts.joined or machine.role in ("etcd", "load_balancer")):
            findings = tuple(map(self._tolerate_peer, findings))
        if len(self.hooks.inventory.with_role("control_plane")) % 2:  # the check counts only existing Nodes
            findings = tuple(f for f in findings if f.name != "EvenControlPlanes")
        about_etcd = ("ExternalEtcd", "Unchecked-data")
        return tuple(f for f in findings if not (task.etcd_is_later and f.name.startswith(about_etcd)))

    def _tolerate_peer(self, finding: Finding) -> Finding:
        """Downgrade a finding about another machine to a warning, because this run may repair it.

        The health check before each control plane and etcd machine stops the run if it does not.
        """
        is_own_etcd = finding.name.startswith("ExternalEtcd") and self.hooks.inventory.with_role("etcd")
        is_peer = is_own_etcd or finding.name.startswith("PeerUnreachable")
        return dataclasses.replace(finding, level="warning") if is_peer else finding

    def preflight_context(self, task: Task, node: NodeSettings, cluster: Cluster | None) -> PreflightContext:
        """Return the input of a machine's preflight checks."""
        machine = task.machine
        surroundings = _surroundings(machine, cluster)
        if node.role == "etcd":
            surroundings = surroundings or ClusterToJoin()
            surroundings = dataclasses.replace(surroundings, control_planes=task.etcd_peers)
        spec = self._machine_spec(machine)
        places = cluster_access.shared_file_paths(spec.etcd.external)
        files = {places[name]: data for name, data in task.shared_files.items() if name in places}
        # the workstation's environment is not the machine's
        return PreflightContext(
            spec,
            node,
            machine.facts,
            machine.view(),
            cluster=surroundings,
            new_files=files,
            catalog=None if task.is_member else self.sources.source(machine.facts.arch).catalog(),
            planned_nodes=self._count_nodes() if cluster is None else 1,
            downloads_artifacts=spec.artifacts.delivery == "fetch"
            and not spec.artifacts.is_offline
            and not machine.entry.access.local,
        )

    def _count_nodes(self) -> int:
        inventory = self.hooks.inventory
        return len(inventory.with_role("control_plane")) + len(inventory.with_role("worker"))

    def _settings(
        self,
        machine: ConnectedMachine,
        cluster: Cluster | None,
        peer: str | None = None,
        *,
        is_running: bool = False,
    ) -> tuple[ClusterSpec, NodeSettings]:
        """Return the machine's spec and settings. An existing Node keeps its name and address.

        `peer`: an address that the machine must reach; by default that of a control plane.
        """
        spec = self._machine_spec(machine)
        if peer is None and cluster is not None and cluster.facts.control_planes:
            peer = cluster.facts.control_planes[0][0]
        source = None if machine.entry.address else _find_address(spec, machine, peer)
        applied = etcd_machine.read_description(machine.view()) if machine.role == "etcd" else None
        existing = _read_node(machine, cluster)
        found = settings.Machine(
            machine.facts, machine.role, existing, source, is_running, applied, machine.entry.node
        )
        stored = cluster.facts.spec if cluster else None
        return settings.resolve_machine(spec, found, stored=stored)

    def _machine_spec(self, machine: ConnectedMachine) -> ClusterSpec:
        entry = kubespray_settings.with_runtime(machine, self.spec, is_new_cluster=self.is_new_cluster)
        return up.machine_spec(self.spec, entry)

    def _own_api(self, machine: ConnectedMachine, node: NodeSettings) -> Api:
        server = addresses.url(node.address, self.spec.api_server.bind_port)
        return cluster_access.lazy_api(
            machine.host, (SUPER_ADMIN_CONF, ADMIN_CONF), server, dialler=machine.host.dial
        )


def _find_address(spec: ClusterSpec, machine: ConnectedMachine, peer: str | None) -> str | None:
    """Return the address that faces the peer, or else the endpoint. A stopped etcd member keeps its own."""
    if peer:
        return machine.host.route_source(peer)
    if machine.role == "etcd" and (member := local_member.find_member(machine.host)):
        return machine.host.route_source(member.address)
    return endpoint_network.find_address(spec, machine.host, machine.facts)


def _read_node(machine: ConnectedMachine, cluster: Cluster | None) -> settings.ExistingNode | None:
    """Return the machine's existing Node, based on the machine's files if there is no cluster."""
    view = machine.view()
    if cluster is None:
        return existing_settings.read_node(view, membership.find(view))
    node = cluster.node_of(machine.facts)
    if node is None:
        return None
    role: Role = "control_plane" if node.control_plane else "worker"
    found = existing_settings.read_node(view, membership.Member(role, False, node.name), (node,))
    if found is None or cluster.facts.adoption is None:
        return found
    # kubeadm keeps no record of a Node's taints on its machine
    options = found.options or NodeOptions()
    marks = {
        name: value for name, value in pool_marks.join({}, node.taints).items() if name not in found.pooled
    }
    marks |= {name: value for name, value in pool_marks.of(options).items() if name in found.pooled}
    fields = (
        {"key": key, "value": value, "effect": effect} for key, value, effect in pool_marks.taints(marks)
    )
    options = options.model_copy(update={"taints": tuple(map(Taint.model_validate, fields))})
    return dataclasses.replace(found, options=options)


def _own_member(machine: ConnectedMachine) -> ClusterAccess | None:
    """Return access to a machine's existing etcd member, after an interrupted run or an address change."""
    member = local_member.find_member(machine.host)
    shared = cluster_access.read_shared_files(machine.host) if member else {}
    if member is None or not shared_certs.is_pair(*(shared.get(f"etcd/ca.{x}", b"") for x in ("crt", "key"))):
        return None
    hosts = (addresses.loopback(member.address),)
    return ClusterAccess(etcd=cluster_access.connect_etcd(shared, hosts, dialler=machine.host.dial))


def _surroundings(machine: ConnectedMachine, cluster: Cluster | None) -> ClusterToJoin | None:
    """Return the cluster as the machine sees it, with the clock skew between the machine and the cluster."""
    surroundings = cluster.surroundings if cluster else None
    if surroundings is None or surroundings.clock_skew is None:
        return surroundings
    return dataclasses.replace(surroundings, clock_skew=surroundings.clock_skew + machine.clock_offset)


def _is_member(machine: ConnectedMachine, cluster: Cluster, role: Role) -> bool:
    """Return whether the machine has joined in this role. Raise Occupied if it has another role."""
    node = cluster.node_of(machine.facts)
    if node is not None and (role == "control_plane" or (role == "worker" and not node.control_plane)):
        return True
    member = membership.find(machine.view())
    membership.require_joinable(member, role)
    return member is not None and member.role == role == "load_balancer"


_PLANS = {"worker": up.plan_worker, "load_balancer": up.plan_load_balancer}


def _with_pod_network(machine: ClusterSpec, cluster: ClusterSpec) -> ClusterSpec:
    """An etcd machine does not store the pod network, which decides what the cluster's artifacts include."""
    wanted = cluster.networking
    if machine.networking.pod_network == wanted.pod_network:
        return machine
    return existing_cluster.with_networking(
        machine, pod_network=wanted.pod_network, kube_proxy=wanted.kube_proxy
    )
