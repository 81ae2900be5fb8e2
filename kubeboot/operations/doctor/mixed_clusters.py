"""Checks that haproxy's servers belong to one cluster. haproxy itself verifies only that they have its CA."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor

from kubeboot.base import errors
from kubeboot.cluster.machine import cluster_access
from kubeboot.components.cluster import identity
from kubeboot.components.kubelet import kubeconfig
from kubeboot.components.load_balancer import haproxy, haproxy_machine
from kubeboot.host.api import HostView
from kubeboot.kube.bootstrap.rbac import KUBE_PUBLIC
from kubeboot.kube.clients.api import ApiAccessDenied, NoApiServer
from kubeboot.kube.clients.client import Client
from kubeboot.kube.clients.http import Endpoint, Session
from kubeboot.kube.objects import cluster, configmaps
from kubeboot.operations.doctor import probes
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.pki import profiles
from kubeboot.preflight.model import Finding
from kubeboot.steps import restarts


def backend_clusters(context: DoctorContext) -> Iterable[Finding]:
    """Check a Node's haproxy."""
    return check(context.host)


def check(host: HostView) -> Iterable[Finding]:
    """Report servers of different clusters, or of another cluster than this machine's."""
    is_node = host.stat(haproxy_machine.KUBECONFIG) is None
    clusters = _servers_by_cluster(host, is_node=is_node)
    own = identity.read(host) if is_node and clusters else ""
    listing = "; ".join(f"{', '.join(servers)}: {found}" for found, servers in clusters.items())
    if len(clusters) > 1:
        others = [server for found, servers in clusters.items() if found != own for server in servers]
        wrong = ", ".join(others) if own in clusters else "the cluster that lacks your workloads"
        yield Finding(
            "BackendClusters",
            f"haproxy's API servers have different cluster IDs ({listing}), and a kubelet that reaches the "
            "wrong cluster stops its pods",
            f"switch off the control plane of {wrong} now; if it was recreated from its user data, replace "
            "it with a machine that joins the original cluster",
        )
    elif own and own not in clusters and not restarts.has_api_server(host):
        yield Finding(
            "BackendClusters",
            f"this machine has the cluster ID {own}, but haproxy's API servers have another ({listing})",
            "after a restore, reconnect this machine with `kubeboot up`; if a control plane was recreated "
            "from its user data, switch it off, and start the other ones or use `kubeboot restore FILE`",
            "warning",
        )


def _servers_by_cluster(host: HostView, *, is_node: bool) -> dict[str, list[str]]:
    servers, authority = probes.ready_servers(host), host.read(haproxy.CA) or b""

    def read(server: str) -> str:
        url = f"https://{server}"
        try:
            return _read_id(host, url) if is_node else _read_public_id(host, url, authority)
        except (ApiAccessDenied, NoApiServer, errors.ConfigInvalid):
            return ""  # Other checks report this machine's credentials.

    clusters: dict[str, list[str]] = {}
    with ThreadPoolExecutor(8) as pool:
        for server, found in zip(servers, pool.map(read, servers), strict=True):
            if found:
                clusters.setdefault(found, []).append(server)
    return clusters


def _read_id(host: HostView, url: str) -> str:
    api = cluster_access.lazy_api(host, (kubeconfig.PATH,), url, dialler=host.dial)
    return cluster.read_identity(api)


def _read_public_id(host: HostView, url: str, authority: bytes) -> str:
    """Return the UID of cluster-info, because a load balancer's token cannot read the cluster ID."""
    anonymous = Endpoint(url, authority, tls_server_name=profiles.SERVER_NAME)
    with contextlib.closing(Client(Session(anonymous, host.dial))) as api:
        found = api.get("v1", "ConfigMap", configmaps.CLUSTER_INFO, KUBE_PUBLIC)
    return str(found["metadata"].get("uid", "")) if found else ""
