"""flannel, kube-proxy and CoreDNS of a cluster that kubeadm made: what becomes kubeboot's, and how."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any

from kubeboot import render
from kubeboot.components import addons, coredns, flannel
from kubeboot.config.patches import merge_patch
from kubeboot.config.spec import ClusterSpec, Dns, Patch, Patches
from kubeboot.kube.api import ApiView, Object
from kubeboot.kube.cluster import node_addresses
from kubeboot.kube.rbac import KUBE_SYSTEM

FLANNEL = ("apps/v1", "DaemonSet", "kube-flannel-ds", flannel.NAMESPACE)
KUBE_PROXY = ("apps/v1", "DaemonSet", "kube-proxy", KUBE_SYSTEM)
COREDNS = ("apps/v1", "Deployment", "coredns", KUBE_SYSTEM)

_FLANNEL_DEFAULTS = {"EnableIPv4": True, "EnableIPv6": False}
_FLANNEL_FLAGS = ("--ip-masq", "--kube-subnet-mgr", "--iface")
"""kubeboot's has them too; its interface is that of the Node's address."""
_FLANNEL_ADDRESS = "flannel.alpha.coreos.com/public-ip"
_PROXY_FLAGS = ("--config", "--hostname-override", "--v")
_LINUX = {"kubernetes.io/os": "linux"}
_FORWARD = re.compile(r"^\s*forward \. ([^{\n]+?)\s*\{", re.MULTILINE)
_POD_FIELDS = ("affinity", "nodeSelector", "tolerations", "topologySpreadConstraints", "priorityClassName")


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
    return _edit(workload, _FLANNEL_FLAGS)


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
    pod = _pod(workload)
    if pod.get("affinity") or any(each.get("resources") for each in pod.get("containers", ())):
        return "its DaemonSet has an affinity or resources of its own"
    return _edit(workload, _PROXY_FLAGS)


def _edit(workload: Object, flags: tuple[str, ...]) -> str | None:
    """What somebody has changed in a DaemonSet, and kubeboot has no setting for."""
    name, pod = workload["metadata"]["name"], _pod(workload)
    if (workload["metadata"].get("labels") or {}).get("app.kubernetes.io/managed-by") == "Helm":
        return f"Helm manages DaemonSet {name}"
    containers = pod.get("containers", ())
    if len(containers) > 1 or pod.get("nodeSelector", _LINUX) != _LINUX:
        return f"DaemonSet {name} has containers or a nodeSelector of its own"
    words = [word for each in containers for word in (*each.get("command", ()), *each.get("args", ()))]
    others = [word for word in words if word.startswith("-") and word.partition("=")[0] not in flags]
    return f"DaemonSet {name} has flags of its own: {' '.join(others)}" if others else None


def _pod(workload: Object) -> Mapping[str, Any]:
    return dict(workload["spec"].get("template", {}).get("spec", {}))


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


def with_dns_edits(api: ApiView, spec: ClusterSpec) -> ClusterSpec:
    """The configuration with what somebody has changed in CoreDNS's Deployment, as its first patch."""
    inline = (*_read_dns_patches(api, spec.model_copy(update={"patches": Patches()})), *spec.patches.inline)
    return spec.model_copy(update={"patches": spec.patches.model_copy(update={"inline": inline})})


def _read_dns_patches(api: ApiView, spec: ClusterSpec) -> Iterator[Patch]:
    """Placement, resources, variables and volumes."""
    found = _pod(api.get(*COREDNS) or {"spec": {}})
    if not found:
        return
    addon = next(addon for addon in addons.ADDONS if addon.image == "coredns")
    own = _pod(next(obj for obj in addon.objects(spec, addon.image) if obj["kind"] == "Deployment"))
    fields = merge_patch.between(*(_only(pod, _POD_FIELDS) for pod in (own, found)))
    mine, theirs = own["containers"][0], found["containers"][0]
    container = merge_patch.between(*(_only(each, ("resources", "env")) for each in (mine, theirs)))
    container |= _added(mine, theirs, "volumeMounts")
    fields |= _added(own, found, "volumes")
    fields |= {"containers": [{"name": mine["name"], **container}]} if container else {}
    if fields:
        patch = render.dump({"spec": {"template": {"spec": fields}}})
        yield Patch(target="corednsdeployment", patch=patch)


def _only(fields: Mapping[str, Any], names: tuple[str, ...]) -> dict[str, Any]:
    return {name: fields[name] for name in names if name in fields}


def _added(own: Mapping[str, Any], found: Mapping[str, Any], field: str) -> dict[str, Any]:
    names = {each["name"] for each in own[field]}
    items = [each for each in found.get(field) or () if each["name"] not in names]
    return {field: items} if items else {}
