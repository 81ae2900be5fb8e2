"""Detects a cluster DNS that kubeadm did not install, such as kubespray's CoreDNS. It stays user-managed."""

from __future__ import annotations

from kubeboot.components.network import coredns
from kubeboot.config import derived
from kubeboot.config.spec import ClusterSpec, Dns
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiView
from kubeboot.operations.adopt.installers import cluster_configuration


def difference(api: ApiView, spec: ClusterSpec) -> str | None:
    """Return why kubeboot's CoreDNS cannot replace the cluster DNS, or None if it can."""
    deployment = api.get("apps/v1", "Deployment", "coredns", KUBE_SYSTEM)
    service = api.get("v1", "Service", "kube-dns", KUBE_SYSTEM)
    usual = coredns.service_address(spec.model_copy(update={"dns": Dns()}))
    if deployment is None:
        return "the cluster has no Deployment coredns"
    if (deployment["metadata"].get("labels") or {}).get("app.kubernetes.io/managed-by") == "Helm":
        return "Helm manages Deployment coredns"
    if service is None and api.get("v1", "Service", "coredns", KUBE_SYSTEM) is not None:
        return "its Service is called coredns, not kube-dns"
    if service is not None and (address := service["spec"].get("clusterIP", usual)) != usual:
        return f"Service kube-dns has the address {address}, not {usual}"
    is_disabled = derived.value_at(cluster_configuration.read_document(api), "dns.disabled")
    return "it was not installed by kubeadm" if is_disabled else None
