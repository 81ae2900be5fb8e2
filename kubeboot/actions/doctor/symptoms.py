"""Selects the findings of `doctor` that can explain the symptom of another command's failure."""

from __future__ import annotations

import fnmatch
from collections.abc import Iterable, Mapping

from kubeboot.actions.doctor import explanation, packet_sockets
from kubeboot.actions.doctor.causes import NeverCause
from kubeboot.actions.doctor.examination import Diagnosis
from kubeboot.errors import Symptom
from kubeboot.preflight.model import Finding

_SERVICES = "Unit-kubelet Unit-containerd CRI"
_FULL_ETCD = "EtcdAlarm-* EtcdLeader EtcdQuorum EtcdDisputed"
_MACHINE = f"{_SERVICES} Address Clock ClockSkew Image-* *Pressure-{{machine}} {_FULL_ETCD}"
_ETCD = f"Etcd EtcdData UnfinishedRepair ExternalEtcd-* {_FULL_ETCD}"
_API = f"API APIEndpoint* APICredentials LoadBalancer VirtualIP {_FULL_ETCD}"
_FLANNEL = "Flannel FlannelNode-* PodRange-* Drift-node/flannel-address *-kube-flannel-*"
_AGENT = "NetworkAgent NetworkConfig *-cilium Pod-cilium-????? Missing-Pod-cilium-on-*"
_NODE = f"{_MACHINE} {_API} {_FLANNEL} {_AGENT} *-cilium-operator* NodeReady-*"
_CONTROLLERS = "Pod-kube-controller-manager-* Pod-kube-scheduler-*"
_FORWARDING = (
    "Dropped-forward Forwarding-* Drift-kernel/sysctl-*forward* PodLink-* BridgeRoute FirewallBypass"
)
_TUNNEL = (
    f"{_FLANNEL} {_AGENT} Route-* PodRoute-* Neighbour-* Overlay-* Tunnel* RestrictedPorts* Hung-flannel"
)
_BRIDGE_FILTER = "Drift-kernel/*bridge* Drift-kernel/*netfilter"
_PROXY = f"{_FORWARDING} {_BRIDGE_FILTER} {_AGENT} PacketRules *-kube-proxy Pod-kube-proxy-*"
_DNS = f"{_PROXY} DNS* Drift-dns/* *-coredns* KubeletOverride-cluster-d*"
_KUBELET = f"{_SERVICES} KubeletCertificate-* KubeletRequest-*"

FINDINGS: Mapping[str, str] = {
    # The checks of `verify`, and the hops of the check that ends other commands
    "pod": f"{_SERVICES} NodeReady-* *Pressure-* {_FLANNEL} {_AGENT} PodAddresses Image-* *-cni-*",
    "logs": _KUBELET,
    "exec": _KUBELET,
    "same-node": f"{_FORWARDING} {_AGENT} PodRange-*",
    "across-nodes": f"{_FORWARDING} {_TUNNEL} Dropped-* NodeUnreachable",
    "full-size": "PacketSize *MTU Drift-*mtu",
    "service": _PROXY,
    "node-port": _PROXY,
    "dns": _DNS,
    "api": f"{_PROXY} APIServer",
    "network-policy": f"{_BRIDGE_FILTER} {_AGENT} NetworkPolicies Policy* *-kube-network-policies*",
    "volume": "Addon-local-path Pod-local-path-* Pod-kube-scheduler-*",
    "gateway": "Addon-gateway Pod-contour-*",
    # Requests and health checks
    "api-server": _API,
    "etcd": _ETCD,
    "node": _NODE,
    "controllers": f"{_API} {_CONTROLLERS}",
    # Steps that have timed out, by their id
    "etcd/*": f"{_MACHINE} {_ETCD}",
    "control-plane/*": f"{_MACHINE} {_ETCD} APIServer {_CONTROLLERS}",
    "load-balancer/*": f"{_MACHINE} {_API} APIServer",
    "network/*": f"{_NODE} {_CONTROLLERS}",
    "proxy/*": f"{_MACHINE} {_API} {_CONTROLLERS} *-kube-proxy Pod-kube-proxy-*",
    "dns/*": f"{_MACHINE} {_API} {_CONTROLLERS} {_TUNNEL} {_DNS}",
    "addons/*/delete-*": f"{_API} Pod-kube-controller-manager-* APIService-*",
    "addons/cilium/*": f"{_NODE} {_CONTROLLERS}",
    "addons/*": f"{_API} {_CONTROLLERS}",
    "*/*": f"{_NODE} {_CONTROLLERS} APIServer",
}
"""Shell patterns for symptoms, and for the findings that concern them. The first matching row applies."""

_SYMPTOMS = "API DNS Backend-* Endpoint* *Unreachable *Unreachable-* Drift-*ready Drift-dns/answers"
"""Findings that only say that something does not respond. Their own hints are guesses."""
_UNFINISHED = "Drift* Missing-* File-* RestrictedPorts NodeReady-*"
"""Findings that a plan leaves behind when it stops at a step."""
_CLUSTER_WIDE = (
    f"{_FULL_ETCD} APIService-* PodRefused-* Missing-D* Missing-Service-* Missing-ConfigMap-* {_CONTROLLERS}"
)
"""Findings that affect every Node, whichever machine has found them."""


def explaining(symptoms: Iterable[Symptom], diagnosis: Diagnosis) -> tuple[Finding, ...]:
    """Return the causes that concern a symptom and its Nodes, directly or through a consequence."""
    causes = {is_step: tuple(_causes(diagnosis, is_step=is_step)) for is_step in (False, True)}
    found = (
        cause
        for symptom in dict.fromkeys(symptoms)
        for cause in causes["/" in symptom.name]
        if any(_concerns(each, symptom, diagnosis.names) for each in (cause, *cause.consequences))
    )
    return tuple({(each.name, each.about): each for each in found}.values())


def others(diagnosis: Diagnosis) -> tuple[str, ...]:
    """Return the names of the errors that are worth a mention although they explain no symptom."""
    return tuple(dict.fromkeys(each.name for each in _causes(diagnosis, is_step=True)))


def _causes(diagnosis: Diagnosis, *, is_step: bool) -> Iterable[Finding]:
    """A packet socket is only a warning because its Node may have no pod with a policy."""
    kept = (each for each in diagnosis.findings if not (is_step and explanation.matches(_UNFINISHED, each)))
    return (
        each
        for each in explanation.explain(kept, diagnosis.names, reaches_api=diagnosis.reaches_api)
        if each.level == "error" or each.name == packet_sockets.NAME
        if not isinstance(each, NeverCause) or each.name.startswith("NodeReady-")
        if not explanation.matches(_SYMPTOMS, each)
    )


def _concerns(finding: Finding, symptom: Symptom, names: Mapping[str, str]) -> bool:
    patterns = next(row for name, row in FINDINGS.items() if fnmatch.fnmatchcase(symptom.name, name))
    nodes = {names.get(node, node) for node in symptom.nodes}
    is_there = not nodes or bool(nodes & {finding.host, finding.about})
    return explanation.matches(patterns, finding) and (
        is_there or explanation.matches(_CLUSTER_WIDE, finding)
    )
