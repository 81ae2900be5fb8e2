"""The plans of `kubeboot join`: for a worker, a control plane and a load balancer."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Mapping, Sequence

from kubeboot.artifacts.api import Catalog, Source
from kubeboot.components.cluster import cluster_description
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.credentials import (
    admin_group,
    certificate_approver,
    certificate_timer,
    certificates,
    kubeconfigs,
    shared_certs,
)
from kubeboot.components.etcd import defragmentation, external_etcd, joining_member, snapshots
from kubeboot.components.kubelet import (
    certificate,
    checkpoint_change,
    kubeconfig,
    kubelet_service,
    standalone,
)
from kubeboot.components.load_balancer import (
    haproxy,
    haproxy_kubeadm_nodes,
    haproxy_machine,
    haproxy_stand_in,
    keepalived,
    registration,
)
from kubeboot.components.load_balancer.haproxy import MANIFEST, Backend
from kubeboot.components.network import coredns, flannel
from kubeboot.components.node import node_registration, user_data_protection
from kubeboot.config import endpoint, existing_cluster
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Step, StepRef
from kubeboot.kube.objects.cluster import ClusterFacts
from kubeboot.pki import addresses
from kubeboot.plans import every_machine, step_order
from kubeboot.steps import artifacts, waits

_IMAGES = frozenset({"images/"})
"""Pods start as soon as the Node is registered, so their images are imported before that."""


def cluster_spec(machine_spec: ClusterSpec, cluster: ClusterFacts) -> ClusterSpec:
    """Return the cluster's spec with the settings of this machine."""
    return existing_cluster.joining_spec(cluster.spec, machine_spec)


def known_backends(cluster: ClusterFacts) -> tuple[Backend, ...]:
    """Return the cluster's API servers as haproxy backends, named by their address."""
    return tuple((f"api-{address}", address, port) for address, port in cluster.control_planes)


def _load_balancer_steps(
    spec: ClusterSpec,
    node: NodeSettings,
    backends: Sequence[Backend],
    catalog: Catalog,
    requires: frozenset[StepRef] = frozenset(),
) -> Iterator[Step]:
    """Yield the load balancer steps of a joining machine. haproxy and its stand-in wait for `requires`."""
    for step in haproxy.steps(spec, node, backends, catalog):
        if step.id == MANIFEST and node.cri_socket:  # the stand-in needs kubeboot's containerd
            yield dataclasses.replace(step, requires=step.requires | requires)
        elif step.id == MANIFEST:
            before = step.requires | requires
            yield from haproxy_stand_in.steps(node.name, catalog.image("haproxy").name, before)
            after = step.after | {haproxy_stand_in.START}  # which reads the old manifest
            yield dataclasses.replace(step, requires=before, after=after)
        else:
            yield step
    yield from keepalived.steps(spec, node, catalog)


def plan_worker(spec: ClusterSpec, node: NodeSettings, source: Source, cluster: ClusterFacts) -> Plan:
    """Plan all phases of `kubeboot join`, in order, from an empty machine to a Ready Node.

    `spec` is the result of `cluster_spec`.
    """
    catalog, authority = source.catalog(), cluster.authority
    load_balancer = tuple(_load_balancer_steps(spec, node, known_backends(cluster), catalog))
    pod_network = flannel.api_kubeconfig_steps(spec, node)
    before_kubelet = _IMAGES | step_order.ids(pod_network) | (step_order.ids(load_balancer) & {MANIFEST})
    steps: tuple[Step, ...] = (
        *every_machine.steps(spec, node, source),
        *certificates.worker_steps(node, authority),
        *certificate.worker_steps(spec, node, authority),
        kubeconfig.worker_step(spec, node, authority),
        *load_balancer,
        *pod_network,
        *checkpoint_change.kubelet_steps(
            spec, node, catalog, source, cluster.kubelet_config, before_kubelet, cluster.dropped_domains
        ),
        *(() if MANIFEST in step_order.ids(load_balancer) else (kubelet_service.manifest_dir_step(node),)),
        *node_registration.worker_steps(spec, node),
        *user_data_protection.node_steps(spec, node),
    )
    title = f"{spec.cluster_name}: worker {node.name} ({node.address}), {spec.kubernetes_version}"
    return Plan(
        "join",
        title,
        step_order.with_common_order(steps, is_running=node.keeps_timeouts),
        {node.name: node.role},
    )


# `kubeboot join --control-plane`


def plan_control_plane(
    spec: ClusterSpec,
    node: NodeSettings,
    source: Source,
    cluster: ClusterFacts,
    shared_files: Mapping[str, bytes],
    *,
    has_api_server: bool,
) -> Plan:
    """Plan all phases of `kubeboot join --control-plane`, up to a voting etcd member and a Ready Node.

    `shared_files` are the certificates and keys that all control planes share, by name.

    `has_api_server`: the machine already has an API server manifest. It is then updated before the kubelet
    restarts, as are those of the load balancer. If a manifest is replaced just after the kubelet has started,
    the kubelet waits minutes for the volumes of the old pod, and does not start the new one.
    """
    catalog = source.catalog()
    backends = control_plane_backends(spec, node, cluster)
    # The kubelet starts etcd before all images are there. It registers the Node through haproxy, which waits.
    load_balancer = tuple(_load_balancer_steps(spec, node, backends, catalog, requires=_IMAGES))
    pod_network = flannel.api_kubeconfig_steps(spec, node)
    before_kubelet = step_order.ids(pod_network) | joining_member.before_kubelet(spec)
    before_api_server = _IMAGES
    if has_api_server:
        manifests = step_order.ids(load_balancer) & {MANIFEST, keepalived.MANIFEST}
        before_kubelet |= {control_plane_pods.API_SERVER, *manifests}
    elif spec.etcd.external is None:
        before_api_server |= {joining_member.PROMOTED}  # a learner rejects most requests
    steps: tuple[Step, ...] = (
        *every_machine.steps(spec, node, source),
        *shared_certs.steps(node.name, shared_files),
        *shared_certs.encryption_steps(spec, node, shared_files),
        *certificates.control_plane_steps(spec, node),
        *kubeconfigs.join_steps(spec, node, control_plane_endpoint(spec, node, cluster)),
        *certificate_timer.steps(spec, node),
        *external_etcd.steps(spec, node, shared_files),
        *joining_member.steps(
            spec, node, catalog, _BEFORE_ETCD | (step_order.ids(load_balancer) & _HAPROXY_SERVERS)
        ),
        cluster_description.step(spec, node, endpoint.control_plane_endpoint(spec, node.address)),
        *_control_plane_steps(spec, node, catalog, before_api_server),
        admin_group.step(node.name, {"kubeconfig/admin", control_plane_pods.READY}),
        *certificate_approver.steps(spec, node),
        *snapshots.steps(spec, node, after={control_plane_pods.READY}),
        *defragmentation.steps(spec, node, after={control_plane_pods.READY}),
        *load_balancer,
        *pod_network,
        *haproxy.ready_steps(spec, node, control_plane_pods.READY),
        *checkpoint_change.kubelet_steps(
            spec, node, catalog, source, cluster.kubelet_config, before_kubelet, cluster.dropped_domains
        ),
        *node_registration.steps(spec, node),
        *user_data_protection.node_steps(spec, node),
        *haproxy_kubeadm_nodes.server_steps(spec, node),
        *((coredns.spread_step("node/ready"),) if spec.dns.managed else ()),
    )
    title = f"{spec.cluster_name}: control plane {node.name} ({node.address}), {spec.kubernetes_version}"
    return Plan(
        "join",
        title,
        step_order.with_common_order(steps, is_running=node.keeps_timeouts),
        {node.name: node.role},
    )


_BEFORE_ETCD = frozenset(
    {"images/etcd", "images/pause", "runtime/", "kernel/", "kubeconfig/", "kubelet/binary", "kubelet/flags",
     "kubelet/inputs", "kubelet/client-certificate"}
)  # fmt: skip
"""Steps that can fail locally. They run before the etcd membership is changed."""
_HAPROXY_SERVERS = frozenset({"load-balancer/servers"})
"""A reset finds the other control planes by haproxy's servers, and removes a learner that never started."""


def control_plane_endpoint(spec: ClusterSpec, node: NodeSettings, cluster: ClusterFacts) -> str:
    """Return the server for this machine's admin.conf: the cluster's endpoint, or its own haproxy.

    The address of another control plane is not used, because that machine can be removed.
    """
    host, port = addresses.split(endpoint.admin_endpoint(spec, node.address), endpoint.default_port(spec))
    if host in cluster.unavailable | {address for address, _ in cluster.control_planes}:
        host = node.address
    return addresses.join(host, port)


def control_plane_backends(
    spec: ClusterSpec, node: NodeSettings, cluster: ClusterFacts
) -> tuple[Backend, ...]:
    """Return the cluster's API servers and this machine's, which the cluster does not list yet."""
    own = (node.name, node.address, spec.api_server.bind_port)
    others = (backend for backend in known_backends(cluster) if backend[1:] != own[1:])
    return (own, *others)


def _control_plane_steps(
    spec: ClusterSpec, node: NodeSettings, catalog: Catalog, requires: frozenset[StepRef]
) -> Iterator[Step]:
    """Yield the steps for the control plane's static pods. The API server waits for `requires`.

    The RBAC roles are already in etcd, so steps that wait for them in `init` wait for the API server here.
    """
    for step in control_plane_pods.steps(spec, node, catalog):
        if step.id == control_plane_pods.API_SERVER:
            yield dataclasses.replace(step, requires=step.requires | requires)
        elif control_plane_pods.RBAC_READY in step.requires:
            yield dataclasses.replace(step, requires=step.requires | {control_plane_pods.READY})
        else:
            yield step


# `kubeboot join --role lb`


def plan_load_balancer(spec: ClusterSpec, node: NodeSettings, source: Source, cluster: ClusterFacts) -> Plan:
    """Plan all phases of `kubeboot join --role lb`, up to an API server responding through haproxy."""
    catalog = source.catalog()
    steps: tuple[Step, ...] = (
        *every_machine.steps(spec, node, source),
        *certificates.worker_steps(node, cluster.authority),
        *haproxy_machine.steps(spec, node, cluster.authority),
        registration.register_step(node),
        *haproxy.steps(spec, node, known_backends(cluster), catalog),
        *keepalived.steps(spec, node, catalog),
        artifacts.binary_step("kubelet/kubectl", node, catalog, source, "kubectl"),
        *standalone.steps(node, catalog, source, requires=_IMAGES | {MANIFEST}),
        waits.Await(
            id="load-balancer/serves",
            title="Wait for an API server to respond through haproxy",
            on=node.name,
            requires=frozenset({"kubelet/service"}),
            condition=haproxy.ApiServerAnswers(node.name, "127.0.0.1", spec.load_balancer.port),
            cost=3.0,
        ),
    )
    title = f"{spec.cluster_name}: load balancer {node.name} ({node.address}), {spec.kubernetes_version}"
    return Plan(
        "join",
        title,
        step_order.with_common_order(steps, is_running=node.keeps_timeouts),
        {node.name: node.role},
    )
