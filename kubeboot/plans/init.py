"""The plan of `kubeboot init`: a machine becomes the first control plane of a cluster."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Mapping
from types import MappingProxyType

from kubeboot.artifacts.api import Catalog, Source
from kubeboot.base import yaml_text
from kubeboot.components.backup import key_copy
from kubeboot.components.cluster import addons, cluster_description, cluster_info, grant_limits
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.credentials import (
    admin_group,
    certificate_approver,
    certificate_timer,
    certificates,
    kubeconfigs,
    shared_certs,
)
from kubeboot.components.etcd import defragmentation, external_etcd, snapshots, stacked_etcd
from kubeboot.components.etcd.learner import CorrectAddress
from kubeboot.components.kubelet import checkpoint_change, config
from kubeboot.components.load_balancer import haproxy, keepalived
from kubeboot.components.network import flannel, providers
from kubeboot.components.node import node_registration, pool_markers, user_data_protection
from kubeboot.components.optional_addons import enabled_addons
from kubeboot.config import endpoint
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Step, StepRef
from kubeboot.plans import every_machine, step_order

_BEFORE_NODE_READY = frozenset({control_plane_pods.SCHEDULER, "control-plane/kube-controller-manager"})
"""Steps without which the Node cannot become Ready: if one fails, the wait is skipped, not timed out."""


def plan(
    spec: ClusterSpec,
    node: NodeSettings,
    source: Source,
    token_steps: tuple[Step, ...],
    etcd_files: Mapping[str, bytes] = MappingProxyType({}),
) -> Plan:
    """Plan all phases of `kubeboot init`, in order, from an empty machine to DNS and a join token.

    Steps run concurrently as far as each step's `requires` allows. `token_steps` are the steps from
    `components.bootstrap_token`; `etcd_files` are the client files to install for an external etcd.
    """
    catalog = source.catalog()
    addon_steps = enabled_addons.steps(spec, catalog, addons.IN_KUBE_SYSTEM)
    records = {step.id for step in addon_steps if step.id.endswith("/record")}
    if spec.artifacts.is_offline:
        # Waiting machines join as soon as the token exists, and import the images of the recorded addons.
        token_steps = tuple(dataclasses.replace(step, after=step.after | records) for step in token_steps)
    steps = (
        *every_machine.steps(spec, node, source),
        *_certificates(spec, node, etcd_files),
        *_control_plane(spec, node, catalog),
        *_load_balancer(spec, node, catalog),
        *_kubelet(spec, node, catalog, source),
        *addons.steps(spec, node, catalog),
        *addon_steps,
        *_cluster_info(spec, node),
        grant_limits.step(spec, (f"cluster/namespace-{name}" for name in cluster_info.NAMESPACES), records),
        *node_registration.steps(spec, node),
        *token_steps,
        *user_data_protection.node_steps(spec, node, step_order.ids(token_steps)),
    )
    title = (
        f"{spec.cluster_name}: first control plane {node.name} ({node.address}), {spec.kubernetes_version}"
    )
    ordered = step_order.with_common_order(_after_components(spec, steps), is_running=node.keeps_timeouts)
    return Plan("init", title, ordered, {node.name: node.role})


def with_member(plan: Plan, node: NodeSettings, ready: StepRef = control_plane_pods.READY) -> Plan:
    """Extend the plan for a machine that is already an etcd member, whose address may have changed.

    `ready`: the step after which etcd responds.
    """
    member = next((step for step in plan.steps if isinstance(step, stacked_etcd.EnsureEtcd)), None)
    if member is None:
        return plan
    address = CorrectAddress(
        id="etcd/address",
        title="Correct this machine's address in etcd",
        on=node.name,
        requires=frozenset({ready}),
        peer_url=stacked_etcd.peer_url(member.pod),
    )
    return dataclasses.replace(plan, steps=(*plan.steps, address))


def _certificates(spec: ClusterSpec, node: NodeSettings, etcd_files: Mapping[str, bytes]) -> tuple[Step, ...]:
    """Return the steps for certificates and their renewal, the Secret encryption key, and kubeconfigs."""
    return (
        *certificates.init_steps(spec, node),
        *shared_certs.encryption_steps(spec, node),
        *external_etcd.steps(spec, node, etcd_files),
        *kubeconfigs.init_steps(spec, node, endpoint.admin_endpoint(spec, node.address)),
        *certificate_timer.steps(spec, node),
    )


def _control_plane(spec: ClusterSpec, node: NodeSettings, catalog: Catalog) -> tuple[Step, ...]:
    """Return the steps for the static pods of etcd and the control plane, and for etcd snapshots."""
    return (
        *stacked_etcd.steps(spec, node, catalog),
        cluster_description.step(spec, node, endpoint.control_plane_endpoint(spec, node.address)),
        *control_plane_pods.steps(spec, node, catalog),
        admin_group.step(node.name, {"kubeconfig/admin", control_plane_pods.READY}),
        *certificate_approver.steps(spec, node),
        *snapshots.steps(spec, node, after={control_plane_pods.READY}),
        *defragmentation.steps(spec, node, after={control_plane_pods.READY}),
        *key_copy.steps(spec, node),
    )


def _load_balancer(spec: ClusterSpec, node: NodeSettings, catalog: Catalog) -> Iterator[Step]:
    """Yield the steps for the static pods of haproxy and keepalived."""
    backends = ((node.name, node.address, spec.api_server.bind_port),)
    for step in haproxy.steps(spec, node, backends, catalog):
        if step.id == haproxy.MANIFEST:
            # a static pod that is older than the API gets its mirror pod only at the kubelet's next resync
            yield dataclasses.replace(step, requires=step.requires | {control_plane_pods.READY})
        else:
            yield step
    yield from haproxy.ready_steps(spec, node, control_plane_pods.READY)
    yield from keepalived.steps(spec, node, catalog)


def _kubelet(spec: ClusterSpec, node: NodeSettings, catalog: Catalog, source: Source) -> tuple[Step, ...]:
    """Return the steps for the kubelet, which starts the static pods.

    The kubelet starts after their manifests are written: otherwise it checks again only after 20 s, and backs
    off from an API server that is not running. All later steps may use the API, which authorises only
    super-admin.conf at first.
    """
    pod_network = flannel.api_kubeconfig_steps(spec, node)
    written = {"control-plane/kube-apiserver", "kubeconfig/super-admin"}
    requires = step_order.ids(pod_network) | written | stacked_etcd.manifest_refs(spec)
    kubelet_config = yaml_text.dump(config.kubelet_config(spec))
    return (
        *pod_network,
        *checkpoint_change.kubelet_steps(spec, node, catalog, source, kubelet_config, requires),
    )


def _cluster_info(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for RBAC and for the ConfigMaps that joining machines read."""
    server, kubelet_config = endpoint.control_plane_endpoint(spec, node.address), config.kubelet_config(spec)
    noted = pool_markers.cluster_steps(node)
    proven = (*cluster_info.PROVEN, *step_order.ids(noted))
    return (*noted, *cluster_info.steps(spec, server, kubelet_config, proven=proven))


def _after_components(spec: ClusterSpec, steps: Iterable[Step]) -> Iterator[Step]:
    """A spec from a machine's own files lacks the pod network's addon, which only the cluster stores."""
    steps = tuple(steps)
    planned = {f"{step.on}:{step.id}" for step in steps}
    network = providers.of(spec)
    needed = network.before_ready & planned if spec.networking.traits.addon else network.before_ready
    before_ready = _BEFORE_NODE_READY | needed
    for step in steps:
        is_ready = step.id == "node/ready"
        yield dataclasses.replace(step, requires=step.requires | before_ready) if is_ready else step
