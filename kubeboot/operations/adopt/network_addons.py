"""Decides whether kubeboot can take over flannel, kube-proxy and CoreDNS, and reads their settings."""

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
    """Return why kubeboot's flannel cannot replace the pod network, or None if it can."""
    data = (api.get("v1", "ConfigMap", "kube-flannel-cfg", flannel.NAMESPACE) or {}).get("data") or {}
    workload = api.get(*FLANNEL)
    if workload is None or "net-conf.json" not in data:
        return "it is not the upstream flannel"
    if not pod_subnet:
        return "ConfigMap kubeadm-config has no podSubnet"
    try:
        found = {**_FLANNEL_DEFAULTS, **json.loads(data["net-conf.json"])}
    except (ValueError, TypeError):
        return "flannel's net-conf.json is not valid"
    changed = merge_patch.between(json.loads(flannel.net_conf(pod_subnet)), found).keys() - {"EnableNFTables"}
    if changed:
        return f"flannel's net-conf.json differs from kubeboot's in: {', '.join(sorted(changed))}"
    if elsewhere := next(filter(None, api.list("v1", "Node", keep=_other_network)), None):
        return elsewhere
    return _other_manager(workload)


def read_flannel_mode(api: ApiView) -> str:
    """Return the mode to keep. Only iptables mode accepts pod traffic in a FORWARD chain that drops."""
    config = api.get("v1", "ConfigMap", "kube-flannel-cfg", flannel.NAMESPACE) or {}
    return "nftables" if json.loads(config["data"]["net-conf.json"]).get("EnableNFTables") else "iptables"


def _other_network(node: Object) -> str | None:
    address = (node["metadata"].get("annotations") or {}).get(_FLANNEL_ADDRESS)
    is_other = address and address not in node_addresses(node)
    return (
        f"flannel uses {address} on {node['metadata']['name']}, not the Node's address" if is_other else None
    )


def proxy_difference(api: ApiView) -> str | None:
    """Return why kubeboot's kube-proxy DaemonSet cannot replace kubeadm's, or None if it can."""
    workload = api.get(*KUBE_PROXY)
    if workload is None:
        return "the cluster has no DaemonSet kube-proxy"
    return _other_manager(workload)


def _other_manager(workload: Object) -> str | None:
    """Describe the tool that would revert kubeboot's changes, if any. The comparison finds manual edits."""
    meta = workload["metadata"]
    managers = (
        (meta.get("labels") or {}).get("app.kubernetes.io/managed-by"),
        *(owner["kind"] for owner in meta.get("ownerReferences") or ()),
    )
    return next((f"{each} manages DaemonSet {meta['name']}" for each in managers if each), None)


def read_dns_files(api: ApiView) -> Mapping[str, str]:
    """Return the files in the CoreDNS ConfigMap by name."""
    return dict((api.get("v1", "ConfigMap", "coredns", KUBE_SYSTEM) or {}).get("data") or {})


def read_dns(api: ApiView, spec: ClusterSpec) -> Dns:
    """Read the replicas and the Corefile: as upstreams and extra server blocks if possible, else whole."""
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
