"""The settings that `init` applies to this machine, and the preflight checks of them."""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Mapping

from kubeboot.artifacts.api import Catalog
from kubeboot.base.paths import PKI_DIR
from kubeboot.cluster.machine import cluster_access, membership, stored_version
from kubeboot.cluster.options import InitOptions
from kubeboot.cluster.setup import (
    endpoint_network,
    existing_settings,
    kubelet_verification,
    moved_machine,
    preflight,
    readable_passwords,
)
from kubeboot.cluster.state import empty_etcd
from kubeboot.components.node import servers
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit
from kubeboot.engine.step import Step
from kubeboot.host.local import LocalView
from kubeboot.host.model import Facts, machine_addresses
from kubeboot.kube.clients.api import Api
from kubeboot.kube.objects import cluster
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.kube.objects.own_node import others
from kubeboot.kube.records import unfinished_changes
from kubeboot.pki import addresses, sealed
from kubeboot.plans import settings
from kubeboot.preflight.model import ClusterToJoin, PreflightContext


@dataclasses.dataclass(frozen=True)
class Settings:
    """The complete settings of the cluster and of this machine, with the existing Nodes and addons."""

    spec: ClusterSpec
    node: NodeSettings
    existing: ClusterToJoin
    has_moved: bool = False
    """Whether the cluster knew this machine at another address."""

    @property
    def own_server(self) -> str:
        """The URL of this machine's API server."""
        return addresses.url(self.node.address, self.spec.api_server.bind_port)


def resolve(
    options: InitOptions,
    host: LocalView,
    facts: Facts,
    api: Api | None,
    emit: Emit,
    moved: frozenset[str] = frozenset(),
) -> Settings:
    """Apply the requested settings on top of the cluster's or, without `api`, of this machine's copy.

    `moved`: this machine's former address, which a revival has replaced in its files.
    """
    request = settings.Request(options.spec, options.skip, options.default_conflicts)
    member = membership.find(host)
    published = existing_settings.read_published_spec(api) if api else None
    if api and not published:
        empty_etcd.require_none(host, api)
    existing = published or existing_settings.read_local_spec(host)
    nodes: tuple[NodeInfo, ...] = ()
    has_moved = False
    if existing:
        if api:
            unfinished_changes.require_allowed("init", unfinished_changes.read(api))
            stored_version.require_current(host, existing)
            nodes = cluster.read_nodes(api)
        former = existing_settings.former_addresses(host, facts, nodes)
        former = moved | (servers.without_others(former, api, others(nodes, facts)) if api else former)
        serving = (address for address, _ in (cluster.control_planes(api) if api else ()))
        planes = servers.confirmed(nodes, {*serving, *machine_addresses(facts)})
        has_moved = bool(moved) or addresses.host_of(existing.control_plane_endpoint or "") in former
        if member is not None and member.node:
            moved_machine.require_original(host, member.node, former, member.authority)
        spec = settings.resolve_cluster(
            request, settings.ExistingCluster(existing, planes, dict.fromkeys(former))
        )
        own_node = member.node if member else None
        spec = kubelet_verification.decide(spec, host, own_node, nodes, emit)
    else:
        has_keys = host.stat(f"{PKI_DIR}/sa.key") is not None
        new = settings.NoCluster(existing_settings.has_authority(host), has_keys)
        spec = settings.resolve_cluster(request, new)
    readable_passwords.check(spec, existing, options.ignore_preflight, emit, dry=options.dry_run)
    membership.require_same_name(member, options.spec.node.name)
    node = existing_settings.read_node(host, member, nodes)
    address = endpoint_network.find_address(spec, host, facts)
    machine = settings.Machine(facts, "control_plane", node, address, is_running=bool(nodes))
    resolved = settings.resolve_machine(spec, machine, stored=existing)
    return Settings(*resolved, ClusterToJoin(nodes, addons=existing.addons if existing else {}), has_moved)


def resolve_without_root(options: InitOptions, host: LocalView, facts: Facts) -> Settings:
    """Apply the requested settings on top of the defaults, because only root can read the existing ones."""
    request = settings.Request(options.spec, options.skip, options.default_conflicts)
    spec = settings.resolve_cluster(request, settings.NoCluster(has_ca=True, has_keys=True))
    machine = settings.Machine(facts, "control_plane", None, endpoint_network.find_address(spec, host, facts))
    return Settings(*settings.resolve_machine(spec, machine), ClusterToJoin())


def run_preflight(
    options: InitOptions,
    wanted: Settings,
    host: LocalView,
    facts: Facts,
    emit: Emit,
    catalog: Catalog | None = None,
) -> Step | None:
    """Raise PreflightFailed if this machine cannot become a control plane; see `preflight.require_ready`."""
    paths = cluster_access.shared_file_paths(wanted.spec.etcd.external)
    files = {paths[name]: data for name, data in etcd_client_files(options).items()}
    context = PreflightContext(
        wanted.spec,
        wanted.node,
        facts,
        host,
        environ=os.environ,
        new_files=files,
        existing=wanted.existing,
        catalog=catalog,
    )
    return preflight.require_ready(context, options, emit)


def etcd_client_files(options: InitOptions) -> Mapping[str, bytes]:
    """Return the client files for an external etcd by name, if the user passed them with its endpoints."""
    return dict(zip(sealed.EXTERNAL_ETCD_FILES, options.etcd.files, strict=True)) if options.etcd else {}
