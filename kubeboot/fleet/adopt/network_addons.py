"""flannel, kube-proxy and CoreDNS of a cluster that kubeadm made: what becomes kubeboot's, and how."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping

from kubeboot.components.network import coredns, flannel
from kubeboot.config.patches import merge_patch
from kubeboot.config.spec import ClusterSpec, Dns
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects.cluster import node_addresses

FLANNEL = ("apps/v1", "DaemonSet", "kube-flannel-ds", flannel.NAMESPACE)
KUBE_PROXY = ("apps/v1", "DaemonSet", "kube-proxy", KUBE_SYSTEM)
COREDNS = ("apps/v1", "Deployment", "coredns", KUBE_SYSTEM)

_FLANNEL_DEFAULTS = {"EnableIPv4": True, "EnableIPv6": False}
_FLANNEL_ADDRESS = "flannel.alpha.coreos.com/public-ip"
_FORWARD = re.compile(r"^\s*forward \. ([^{\n]+?)\s*\{", re.MULTILINE)


def flannel_difference(api: ApiView, pod_subnet: str) -> str | None:
    """Why kubeboot's flannel cannot take the place of the pod network; None if it can."""
    data = (api.get("v1", "ConfigMap", "kube-flannel-cfg", flannel.NAMESPACE) or {}).get("data") or {}
    workload = api.get(*FLANNEL)
    if workload is None or "net-conf.json" not in data:
        return "it is not upstream's flannel"
    if not pod_subnet:
        return "ConfigMap kubeadm-config has no podSubnet"
    try:
        found = {**_FLANNEL_DEFAULTS, **json.loads(data["net-conf.json"])}
    except (ValueError, TypeError):
        return "flannel's net-conf.json is not valid"
    changed = merge_patch.between(json.loads(flannel.net_conf(pod_subnet)), found).keys() - {"EnableNFTables"}
    if changed:
        return f"flannel's net-conf.json has other settings than kubeboot's: {', '.join(sorted(changed))}"
    if elsewhere := next(filter(None, api.list("v1", "Node", keep=_other_network)), None):
        return elsewhere
    return _other_manager(workload)


def read_flannel_mode(api: ApiView) -> str:
    """It stays: only with iptables does flannel accept pods' packets in a FORWARD chain that drops others."""
    config = api.get("v1", "ConfigMap", "kube-flannel-cfg", flannel.NAMESPACE) or {}
    return "nftables" if json.loads(config["data"]["net-conf.json"]).get("EnableNFTables") else "iptables"


def _other_network(node: Object) -> str | None:
    address = (node["metadata"].get("annotations") or {}).get(_FLANNEL_ADDRESS)
    is_other = address and address not in node_addresses(node)
    return (
        f"flannel uses {address} on {node['metadata']['name']}, not the Node's address" if is_other else None
    )


def proxy_difference(api: ApiView) -> str | None:
    """Why kubeboot's DaemonSet cannot take the place of kubeadm's; None if it can."""
    workload = api.get(*KUBE_PROXY)
    if workload is None:
        return "the cluster has no DaemonSet kube-proxy"
    return _other_manager(workload)


def _other_manager(workload: Object) -> str | None:
    """Who would take kubeboot's changes back. The comparison finds the edits of people."""
    meta = workload["metadata"]
    managers = (
        (meta.get("labels") or {}).get("app.kubernetes.io/managed-by"),
        *(owner["kind"] for owner in meta.get("ownerReferences") or ()),
    )
    return next((f"{each} manages DaemonSet {meta['name']}" for each in managers if each), None)


def read_dns_files(api: ApiView) -> Mapping[str, str]:
    """The files in CoreDNS's ConfigMap, by their names."""
    return dict((api.get("v1", "ConfigMap", "coredns", KUBE_SYSTEM) or {}).get("data") or {})


def read_dns(api: ApiView, spec: ClusterSpec) -> Dns:
    """Replicas and the Corefile: as name servers and server blocks after kubeadm's, else as a whole."""
    deployment = api.get(*COREDNS) or {}
    plain = Dns(replicas=deployment.get("spec", {}).get("replicas") or 2)
    text = read_dns_files(api).get("Corefile", "")
    servers = _FORWARD.search(text)
    upstream = tuple(servers[1].split()) if servers and servers[1] != "/etc/resolv.conf" else ()
    found = plain.model_copy(update={"upstream": upstream})
    before, is_usual, others = text.partition(
        coredns.corefile(spec.model_copy(update={"dns": found})).strip()
    )
    if is_usual and not before.strip():
        return found.model_copy(update={"extra_corefile": others.strip()})
    return plain.model_copy(update={"corefile": text})
