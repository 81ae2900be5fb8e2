"""Plans for the machines of `kubeboot up`: the plans of init and join, from one spec for all machines."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping

from kubeboot.artifacts.api import Source
from kubeboot.base import yaml_text
from kubeboot.components.cluster import addons
from kubeboot.components.credentials import kubeconfigs
from kubeboot.components.kubelet import config
from kubeboot.components.network import coredns, providers
from kubeboot.components.node import node_registration, pool_markers
from kubeboot.config import endpoint, existing_cluster
from kubeboot.config.etcd_access import EtcdInvitation, with_local_etcd
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, NodeOptions
from kubeboot.engine.plan import Plan, required_steps, step_key, topological_order
from kubeboot.engine.step import CLUSTER, Part, Step
from kubeboot.inventory.model import Machine
from kubeboot.kube.objects.cluster import ClusterFacts
from kubeboot.plans import etcd_plans, every_machine, init, join, step_order, upgrade
from kubeboot.plans.parts import is_cluster_object, part_of
from kubeboot.plans.pause import with_order
from kubeboot.steps import artifacts

_VERIFIED_ON_TRANSFER = frozenset({artifacts.VERIFY_STEP})
"""Steps that `up` skips, because it verifies files while they are transferred."""


def machine_spec(spec: ClusterSpec, machine: Machine) -> ClusterSpec:
    """Return the spec with the inventory's settings for one machine."""
    own = {name: value for name, value in machine.node if value != NodeOptions.model_fields[name].default}
    own |= {"name": machine.node_name or machine.name, "advertise_address": machine.address or None}
    labels = spec.node.labels | machine.node.labels
    own["labels"] = {name: value for name, value in labels.items() if name not in machine.removed_labels}
    node = spec.node.model_copy(update=own)
    removed = (("node", "labels", name) for name in machine.removed_labels)
    dropped = (("node", *path[2:]) for path in spec.removed if path[:2] == ("hosts", machine.name))
    own_spec = spec.model_copy(update={"node": node}).placed(machine.placement)
    return own_spec.removing((*spec.removed, *removed, *dropped))


def with_requested_spec(
    spec: ClusterSpec, cluster: ClusterFacts, *, signs_kubelets: bool = True
) -> ClusterFacts:
    """Apply the requested changes to the cluster's facts. Raise ConfigInvalid for an immutable field.

    `signs_kubelets`: its control planes approve kubelets' serving certificates, or will after this run.
    """
    merged = existing_cluster.apply_changes(cluster.spec, spec)
    fields = config.kubelet_config(merged)
    if not signs_kubelets and "serverTLSBootstrap" not in merged.kubelet:
        fields.pop("serverTLSBootstrap", None)
    return dataclasses.replace(cluster, spec=merged, kubelet_config=yaml_text.dump(fields))


def plan_first_control_plane(
    spec: ClusterSpec, node: NodeSettings, source: Source, etcd_files: Mapping[str, bytes]
) -> Plan:
    """Plan a machine like `kubeboot init`. `etcd_files`: client files for etcd on dedicated machines."""
    plan = init.plan(spec, node, source, (), etcd_files).without(_VERIFIED_ON_TRANSFER)
    return dataclasses.replace(plan, steps=tuple(map(coredns.before_other_machines, plan.steps)))


def plan_load_balancer(spec: ClusterSpec, node: NodeSettings, source: Source, cluster: ClusterFacts) -> Plan:
    """Plan a machine like `kubeboot join --role lb`."""
    return join.plan_load_balancer(spec, node, source, cluster).without(_VERIFIED_ON_TRANSFER)


def plan_etcd_machine(
    spec: ClusterSpec, node: NodeSettings, source: Source, invited: EtcdInvitation | None
) -> Plan:
    """Plan a machine like `kubeboot etcd init`, or like `etcd join` if there is an invitation."""
    return etcd_plans.plan(with_local_etcd(spec), node, source, invited).without(_VERIFIED_ON_TRANSFER)


def plan_preparation(spec: ClusterSpec, node: NodeSettings, source: Source) -> Plan:
    """Plan the steps of a machine that need no cluster yet. Without it, the stored pools are unknown."""
    node = dataclasses.replace(node, undoes_pools=False)
    steps = step_order.with_common_order(every_machine.steps(spec, node, source))
    title = f"{spec.cluster_name}: prepare {node.name}"
    needs_kubelet = {"firewall/addons"}
    return Plan("join", title, steps, {node.name: node.role}).without(_VERIFIED_ON_TRANSFER | needs_kubelet)


def plan_images(plan: Plan) -> Plan:
    """Select the steps that import a machine's images. They do not disturb anything that is running."""
    return plan.only(lambda step: part_of(step) is Part.PREPARATION)


def without_cluster_objects(plan: Plan) -> Plan:
    """Select the steps that neither apply a cluster object nor require one."""
    required, later = required_steps(plan), {step_key(step) for step in plan.steps if is_cluster_object(step)}
    for key in topological_order(required):
        if required[key] & later:
            later.add(key)
    return plan.only(lambda step: step_key(step) not in later)


def plan_worker(spec: ClusterSpec, node: NodeSettings, source: Source, cluster: ClusterFacts) -> Plan:
    """Plan a machine like `kubeboot join`, and set labels and taints, which a joining machine may not do."""
    plan = join.plan_worker(spec, node, source, cluster)
    uncordon = upgrade.leftover_cordon_step(node.name, spec.kubernetes_version)
    labels = (*_label_steps(node), _address_step(node))
    network, marked = providers.of(spec), step_order.ids(labels)
    readers = step_order.ids(network.node_steps(node) if network.agent else ())
    joining = (
        dataclasses.replace(step, after=step.after | marked) if step.id in readers else step
        for step in plan.steps
    )
    steps = (*_with_recorded_marks(joining, node), *labels, dataclasses.replace(uncordon, after=marked))
    return dataclasses.replace(plan, steps=steps).without(_VERIFIED_ON_TRANSFER)


def _with_recorded_marks(steps: Iterable[Step], node: NodeSettings) -> Iterable[Step]:
    """Record a pool's former marks on the Node, before the kubelet's files lose the only other record."""
    if not node.marks.former:
        return steps
    record = node_registration.MarkNode(
        id="pool/markers",
        title=f"Record the former labels and taints of {node.name}",
        on=node.name,
        node=node.name,
        labels=tuple((pool_markers.marker(name), pool_markers.GIVEN) for name in sorted(node.marks.former)),
        taints=(),
    )
    files = ("kubelet/flags", "kubelet/node-config")
    return (record, *with_order(steps, dict.fromkeys(files, (record,))))


def _address_step(node: NodeSettings) -> Step:
    """Set the address label separately, because the presence of the other labels decides about taints."""
    return node_registration.MarkNode(
        id="node/address",
        title=f"Record the address of {node.name}",
        on=node.name,
        requires=frozenset({"node/registered"}),
        node=node.name,
        labels=config.address_labels(node),
        taints=(),
    )


def _label_steps(node: NodeSettings) -> tuple[Step, ...]:
    labels = (*config.load_balancer_labels(node), *node.requested_labels)
    former = node.former_taints or node.former_labels or node.doubtful_taints
    if not (labels or node.taints or former or node.marks.given or node.marks.former or node.marks.doubtful):
        return ()
    step = node_registration.MarkNode(
        id="node/mark",
        title=f"Set the labels and taints of {node.name}",
        on=node.name,
        requires=frozenset({"node/registered"}),
        after=frozenset({"node/address"}),
        node=node.name,
        labels=labels,
        taints=() if node.keeps_taints else node.taints,  # Kept ones come from the worker's own files.
        keeps_taints=node.keeps_taints,
        former_taints=node.former_taints,
        unwanted_labels=node.former_labels,
        doubtful_taints=node.doubtful_taints,
        pools=node.marks,
    )
    return (step,)


def plan_control_plane(
    spec: ClusterSpec,
    node: NodeSettings,
    source: Source,
    cluster: ClusterFacts,
    shared_files: Mapping[str, bytes],
    lead: bool = False,
    *,
    has_api_server: bool,
) -> Plan:
    """Plan a machine like `kubeboot join --control-plane`. `lead`: it also runs the cluster-wide steps."""
    plan = join.plan_control_plane(spec, node, source, cluster, shared_files, has_api_server=has_api_server)
    super_admin = kubeconfigs.super_admin_step(spec, node, endpoint.admin_endpoint(spec, node.address))
    plan = dataclasses.replace(plan, steps=(*plan.steps, super_admin))
    return (with_cluster_steps(plan, spec, node, source) if lead else plan).without(_VERIFIED_ON_TRANSFER)


def with_cluster_steps(joined: Plan, spec: ClusterSpec, node: NodeSettings, source: Source) -> Plan:
    """Add the steps that `init` runs once for the whole cluster: its objects and the addons.

    An addon's step that the plan already has then follows the addon's objects, as it does in `init`.
    """
    of_addons = {step.id: step for step in addons.steps(spec, node, source.catalog())}
    own = (
        dataclasses.replace(step, after=step.after | of_addons[step.id].requires)
        if step.id in of_addons
        else step
        for step in joined.steps
    )
    missing = of_addons.keys() - step_order.ids(joined.steps)
    shared = (
        step for step in init.plan(spec, node, source, ()).steps if step.on == CLUSTER or step.id in missing
    )
    return dataclasses.replace(joined, steps=(*own, *shared))
