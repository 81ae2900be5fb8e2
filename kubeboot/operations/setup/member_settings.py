"""The settings against which `kubeboot preflight` checks a machine that is already in a cluster."""

from __future__ import annotations

from kubeboot.base import unknown
from kubeboot.base.paths import ADMIN_CONF, POOL_RECORD
from kubeboot.cluster.machine import cluster_access
from kubeboot.cluster.machine.membership import Member
from kubeboot.cluster.setup import existing_settings
from kubeboot.components.etcd import etcd_machine
from kubeboot.components.kubelet import kubeconfig
from kubeboot.config import existing_cluster, stored_pools
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.api import HostView
from kubeboot.host.model import Facts
from kubeboot.plans import settings


def read_stored(host: HostView, member: Member) -> ClusterSpec | None:
    """Return the cluster's settings, or None if this machine can read neither them nor a copy."""
    if member.role == "etcd":
        described = etcd_machine.read_description(host)
        return described and stored_pools.with_recorded(described, host.read(POOL_RECORD))
    server = existing_settings.local_api_server(host)
    api = cluster_access.lazy_api(host, (ADMIN_CONF, kubeconfig.PATH), server)
    stored = unknown.attempt(lambda: existing_settings.read_cluster_spec(host, (api,)))
    if isinstance(stored, unknown.Unknown):
        stored = unknown.attempt(lambda: existing_settings.read_local_spec(host))
    return None if isinstance(stored, unknown.Unknown) else stored


def resolve(
    requested: ClusterSpec, stored: ClusterSpec | None, member: Member, host: HostView, facts: Facts
) -> tuple[ClusterSpec, NodeSettings]:
    """Apply the requested settings on top of the stored ones. The machine keeps its role and its version."""
    spec = requested
    if stored is not None:
        spec = existing_cluster.apply_changes(stored, existing_cluster.without_version(requested))
    machine = settings.Machine(facts, member.role, existing_settings.read_node(host, member))
    return settings.resolve_machine(spec, machine)
