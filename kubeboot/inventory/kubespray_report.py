"""Lists the variables of kubespray that kubeboot does not translate, with what to use instead."""

from __future__ import annotations

import collections
import re
from collections.abc import Collection, Iterator, Mapping

from kubeboot.inventory import kubespray, kubespray_defaults
from kubeboot.inventory.kubespray import Variables

FIELDS: Mapping[str, str] = {
    r"kube_apiserver_port": "apiServer.bindPort",
    r"kube_encrypt.*": "apiServer.encryptSecrets",
    r"loadbalancer_apiserver|apiserver_loadbalancer_domain_name": "controlPlaneEndpoint",
    r"loadbalancer_apiserver_.*": "loadBalancer",
    r"kube_vip_.*": "loadBalancer.virtualIP",
    r".*feature_gates": "featureGates",
    r"kubernetes_audit.*|audit_(log|policy|webhook).*": "audit",
    r"kube_pod_security_.*|kube_apiserver_admission_.*": "admission",
    r"apiserver_extra_volumes": "apiServer.extraVolumes",
    r"kube_oidc_.*": "oidc",
    r"kube_(kubeadm_)?api.*|kube_webhook_.*": "apiServer.extraArgs",
    r"authorization_modes|event_ttl_duration|tls_(min_version|cipher_suites)": "apiServer.extraArgs",
    r"kube_(kubeadm_)?controller_.*": "controllerManager.extraArgs",
    r"kube_(kubeadm_)?scheduler_.*": "scheduler.extraArgs",
    r"kube_proxy_.*": "kubeProxy",
    r"kubelet_max_pods": "kubelet.maxPods",
    r"kubelet_(node_)?custom_flags|(external_)?cloud_provider": "node.kubeletExtraArgs",
    r"kubelet_.*|(kube|system)_.*reserved.*|eviction_hard.*|kube_read_only_port": "kubelet",
    r"etcd_data_dir": "etcd.dataDir",
    r"etcd_(extra_vars|quota_.*|heartbeat_.*|election_.*|snapshot_count|metrics.*)": "etcd.extraArgs",
    r"upstream_dns_servers": "dns.upstream",
    r"dns_min_replicas": "dns.replicas",
    r"dns_mode|manual_dns_server": "dns.managed",
    r"(enable_)?coredns_.*|dns_etchosts": "dns.corefile",
    r"enable_network_policy": "networkPolicies.enforced",
    r"http_proxy": "containerd.httpProxy",
    r"https_proxy": "containerd.httpsProxy",
    r"(additional_)?no_proxy": "containerd.noProxy",
    r"containerd_registry_auth": "registryCredentialsFile",
    r"containerd_.*registr.*": "registries",
    r"kube_image_repo": "artifacts.imageRepository",
    r".*_image_repo|.*_download_url|files_repo": "artifacts.mirrors",
    r"kubeadm_patches.*": "patches",
    r"kube_.*cert_validity.*|kube_asymmetric_encryption_algorithm|certificates_duration": "certificates",
    r"metrics_server_.*": "addons.metrics-server",
    r"metallb_.*": "addons.metallb",
    r"cert_manager_.*": "addons.cert-manager",
    r"local_path_provisioner_.*": "addons.local-path",
    r"ingress_nginx_.*|gateway_api_.*": "addons.gateway",
    r"dashboard_.*": "addons.headlamp",
}
"""The configuration field that replaces the variables matching each pattern. The first match wins."""
_OF_CHARTS = re.compile(r"(argocd|calico|cilium|kube_ovn|kube_router|multus|node_feature_discovery|weave)_.*")
_OTHERS = re.compile(
    r"(kube|etcd_|containerd_|crio_|flannel_|helm_|k8s_|(enable_)?nodelocaldns|resolvconf_|auto_renew_).*"
)
_NO_FIELD = "kubeboot has no such setting"


def describe(
    hosts: Mapping[str, Variables], first: str, used: Collection[str]
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return a line for each replacement, and the names of the ignored variables that need none.

    Values are left out, because they may be secret. `first` is the first control plane.
    """
    names = {name for variables in hosts.values() for name in variables}
    translated = names & (kubespray.OF_CLUSTER | kubespray.OF_MACHINE)
    ignored = {n for n in names.difference(used, translated) if not n.startswith(("ansible_", "kubeboot_"))}
    if not translated and all(_advice(name) == _NO_FIELD and not _OTHERS.fullmatch(name) for name in ignored):
        return (), ()  # the variables are for the user's own playbooks
    customized = {name for variables in hosts.values() for name in kubespray_defaults.customized(variables)}
    groups = collections.defaultdict[str, list[str]](list)
    for name in sorted(ignored & customized, key=lambda name: (_advice(name) == _NO_FIELD, name)):
        groups[_advice(name)].append(name)
    lines = (f"{', '.join(variables)}: {advice}" for advice, variables in groups.items())
    return (*lines, *_conflicts(hosts, first, names)), tuple(sorted(ignored - customized))


def _conflicts(hosts: Mapping[str, Variables], first: str, names: set[str]) -> Iterator[str]:
    for name in sorted(names & kubespray.OF_CLUSTER):
        own = hosts[first].get(name)
        if other := next((host for host, each in hosts.items() if each.get(name, own) != own), None):
            yield f"{name} of {other}: only the value of the first control plane, {first}, is used"


def _advice(name: str) -> str:
    if _OF_CHARTS.fullmatch(name):
        return "use the values of its Helm chart, with `kubeboot addon import`"
    return next(
        (f"use {field}" for pattern, field in FIELDS.items() if re.fullmatch(pattern, name)), _NO_FIELD
    )
