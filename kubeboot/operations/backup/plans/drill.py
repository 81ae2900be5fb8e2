"""The plan of `kubeboot restore --drill`: a standalone kubelet runs etcd and an API server, and nothing else.

The drill creates its own CAs and ServiceAccount key, so the original cluster accepts none of its credentials.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator

from kubeboot.artifacts.api import Source
from kubeboot.components.backup import drill_api_server
from kubeboot.components.backup.drill_api_server import ADDRESS
from kubeboot.components.cluster import drill_machine
from kubeboot.components.credentials import certificates, kubeconfigs
from kubeboot.components.etcd import data, member_wait, stacked_etcd
from kubeboot.components.kubelet import standalone
from kubeboot.components.runtime import containerd
from kubeboot.config import existing_cluster
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import (
    Argument,
    ClusterSpec,
    Etcd,
    Networking,
    NetworkPolicies,
    NodeOptions,
    Snapshots,
)
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Step
from kubeboot.host.model import Facts
from kubeboot.kube.etcd.etcd_api import CLIENT_PORT
from kubeboot.operations.backup.plans import restore
from kubeboot.pki import addresses, profiles
from kubeboot.plans import every_machine, node_settings, step_order
from kubeboot.steps import artifacts

_PKI = ("ca", "sa", "apiserver", "etcd-ca", "etcd-server", "etcd-peer", "apiserver-etcd-client")
_DEFAULT_QUOTA = 2 << 30


def drill_spec(original: ClusterSpec, requested: ClusterSpec, snapshot_bytes: int) -> ClusterSpec:
    """Return the drill's settings. Only the fields named here are inherited, so a new field never is."""
    merged = existing_cluster.apply_changes(original, requested, may_recreate=False)
    etcd_flags = (
        Argument(name="listen-client-urls", value=addresses.url(ADDRESS, CLIENT_PORT)),
        Argument(name="quota-backend-bytes", value=str(snapshot_bytes + _DEFAULT_QUOTA)),
    )
    return ClusterSpec(
        cluster_name=f"{original.cluster_name}-drill",
        kubernetes_version=original.kubernetes_version,
        artifacts=merged.artifacts,
        containerd=merged.containerd,
        networking=Networking(pod_network="none", kube_proxy=False),
        network_policies=NetworkPolicies(enforced=False),
        etcd=Etcd(data_dir=merged.etcd.data_dir, extra_args=etcd_flags, snapshots=Snapshots(enabled=False)),
        node=NodeOptions(cri_socket=requested.node.cri_socket),
    )


def drill_node(spec: ClusterSpec, facts: Facts) -> NodeSettings:
    """Return the machine's settings. Like an etcd machine it is not a Node, and it needs no routes."""
    options = spec.node.model_copy(update={"advertise_address": ADDRESS})
    node = node_settings.derive(spec.model_copy(update={"node": options}), facts, "etcd", None)
    return dataclasses.replace(node, has_default_route=True)


def plan(
    spec: ClusterSpec,
    node: NodeSettings,
    source: Source,
    snapshot: restore.Snapshot,
    *,
    original: ClusterSpec,
    encryption: bytes,
) -> Plan:
    """Plan the drill, from an empty machine to an API server that serves the snapshot's objects."""
    catalog = source.catalog()
    image = catalog.image(drill_api_server.NAME)
    imports = (
        containerd.external_image_steps((image,), node.name, source, spec, node.cri_socket)
        if node.cri_socket
        else containerd.import_steps((image,), node.name, source)
    )
    data_watch = step_order.ids(data.watch_steps(node))
    member = (step for step in stacked_etcd.steps(spec, node, catalog) if step.id not in data_watch)
    steps = (
        *every_machine.steps(spec, node, source),
        *(step for step in imports if step.id != containerd.LOOK),
        *_credentials(spec, node),
        *(dataclasses.replace(step, after=step.after.difference(data_watch)) for step in member),
        *standalone.steps(node, catalog, source, requires=stacked_etcd.manifest_refs(spec)),
        artifacts.binary_step("kubelet/kubectl", node, catalog, source, "kubectl"),
        member_wait.ready_step(node),
        *drill_api_server.steps(original, encryption, node, image.name),
    )
    title = f"{spec.cluster_name}: restore drill on {node.name}"
    empty = Plan(drill_machine.RUN, title, step_order.with_common_order(steps), {node.name: node.role})
    return restore.with_start_record(restore.with_data(empty, node, snapshot), node.name, snapshot.sha256)


def _credentials(spec: ClusterSpec, node: NodeSettings) -> Iterator[Step]:
    yield from (step for step in certificates.init_steps(spec, node) if step.id.removeprefix("pki/") in _PKI)
    yield kubeconfigs.EnsureKubeconfig(
        id="kubeconfig/drill",
        title="Write the drill's kubeconfig",
        on=node.name,
        consumes=frozenset({certificates.CA}),
        identity=drill_machine.ADMINISTRATOR,
        server=drill_api_server.SERVER,
        cluster=spec.cluster_name,
        tls_server_name=profiles.SERVER_NAME,
        days=spec.certificates.validity_days,
    )
