"""A control plane's access to its own cluster, which needs no CA key and never leads to a copy of it."""

from __future__ import annotations

from kubeboot.base import errors
from kubeboot.base.paths import ADMIN_CONF, PKI_DIR
from kubeboot.cluster.machine import affiliation, cluster_access
from kubeboot.components.etcd import etcd_machine, external_etcd, local_member
from kubeboot.host.api import HostView
from kubeboot.host.model import machine_addresses
from kubeboot.kube.clients import http
from kubeboot.kube.clients.api import Api, ApiView
from kubeboot.kube.objects import cluster, own_node

NO_CREDENTIALS = "KB_CREDENTIALS"


def is_control_plane(host: HostView) -> bool:
    """Return whether the machine is a control plane, or has begun to become one."""
    if host.stat(etcd_machine.DESCRIPTION):
        return False
    if any(local_member.read_manifest(host, pod) for pod in ("kube-apiserver", "etcd")):
        return True
    external = external_etcd.read_manifest(host)
    return cluster_access.has_all_shared_files(cluster_access.read_shared_files(host, external), external)


def read_authority(host: HostView) -> bytes:
    """Return the cluster's CA certificate."""
    authority = host.read(f"{PKI_DIR}/ca.crt")
    if authority is None:
        raise _no_credentials("the cluster", f"{PKI_DIR}/ca.crt")
    return authority


def connect_api(host: HostView, url: str, dialler: http.Dialler) -> Api:
    """Return an administrator's client for an API server. It uses admin.conf if the CA key is offline."""
    if (key := host.read(f"{PKI_DIR}/ca.key")) is not None:
        authority = {"ca.crt": read_authority(host), "ca.key": key}
        return cluster_access.connect_with_ca_key(authority, url, dialler=dialler)
    if host.stat(ADMIN_CONF) is None:
        raise _no_credentials("the API", f"both {PKI_DIR}/ca.key and {ADMIN_CONF}")
    return cluster_access.lazy_api(host, (ADMIN_CONF,), url, dialler=dialler)


def etcd_credentials(host: HostView) -> dict[str, bytes]:
    """Return the files with which this machine connects to etcd."""
    files = cluster_access.read_etcd_credentials(host)
    if not files:
        lacking = f"both the CA and the certificate healthcheck-client in {PKI_DIR}/etcd"
        raise _no_credentials("etcd's quorum", lacking)
    return files


def _no_credentials(subject: str, files: str) -> errors.KubebootError:
    return errors.ConfigInvalid(
        f"{subject} cannot be checked, because this machine lacks {files}",
        hint="copy the CA's files back; `sudo kubeboot reset --force` removes kubeboot from a machine "
        "without updating the cluster",
        reason=NO_CREDENTIALS,
    )


def is_other_cluster(host: HostView, api: ApiView) -> bool:
    """Return whether a ready API server that accepts this control plane's credentials is not its cluster's.

    A restored copy and its original have the same CA, and may have the same endpoint or addresses.
    """
    own, facts, reached = affiliation.read_files(host), host.facts(), affiliation.read_reached(api)
    if own.id and reached.id:
        return own.id != reached.id
    if reached.servers.intersection(machine_addresses(facts)):
        return False
    if own.is_restored:
        return True
    return bool(own.id or reached.id) and own_node.find(cluster.read_nodes(api), facts) is None
