"""Selects the findings of `doctor` that can explain the symptom of another command's failure."""

from __future__ import annotations

import dataclasses
import fnmatch
import functools
import itertools
from collections.abc import Iterable, Mapping

from kubeboot.base.errors import Symptom
from kubeboot.engine.plan import StepKey
from kubeboot.engine.step import CLUSTER
from kubeboot.operations.doctor import explanation, packet_sockets
from kubeboot.operations.doctor.causes import NeverCause
from kubeboot.operations.doctor.examination import Diagnosis
from kubeboot.preflight.model import Finding

_SERVICES = "Unit-kubelet Unit-containerd CRI RuntimeData"
_FULL_ETCD = "EtcdAlarm-* EtcdLeader EtcdQuorum EtcdDisputed"
_MACHINE = f"{_SERVICES} Address Clock ClockSkew Image-* *Pressure-{{machine}} {_FULL_ETCD}"
_ETCD = f"Etcd EtcdData UnfinishedRepair ExternalEtcd-* {_FULL_ETCD}"
_API = f"API APIEndpoint* APICredentials LoadBalancer VirtualIP {_FULL_ETCD}"
_FLANNEL = "Flannel FlannelNode-* PodRange-* Drift-node/flannel-address *-kube-flannel-*"
_AGENT = "NetworkAgent NetworkConfig *-cilium Pod-cilium-????? Missing-Pod-cilium-on-*"
_NODE = f"{_MACHINE} {_API} {_FLANNEL} {_AGENT} *-cilium-operator* NodeReady-*"
_CONTROLLERS = "Pod-kube-controller-manager-* Pod-kube-scheduler-*"
_CONTROLLER_MANAGER = f"APIServer {_FULL_ETCD} Pod-kube-controller-manager-*"
"""It uses the API server on its own machine, and neither a load balancer nor the pod network."""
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
    "controllers": _CONTROLLER_MANAGER,
    # Steps that have timed out, by their id
    **dict.fromkeys(("*/root-ca", "network/pod-cidr", "token/*"), f"{_MACHINE} {_CONTROLLER_MANAGER}"),
    "node/registered": f"{_MACHINE} {_API} APIServer",
    **dict.fromkeys(("runtime/*", "images/*", "kernel/*"), f"{_SERVICES} Image-* *Pressure-{{machine}}"),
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

_PROVIDED_BY: Mapping[str, str] = {
    "kubelet/service": "Unit-kubelet",
    "etcd/manifest": "Etcd Pod-etcd-*",
    "control-plane/kube-apiserver": "APIServer Pod-kube-apiserver-*",
    "control-plane/kube-controller-manager": "Pod-kube-controller-manager-*",
    "control-plane/kube-scheduler": "Pod-kube-scheduler-*",
    "load-balancer/manifest": "LoadBalancer APIEndpoint Pod-haproxy-*",
    "virtual-ip/manifest": "VirtualIP APIEndpoint Pod-keepalived-*",
    "network/daemonset-kube-flannel-ds": f"{_FLANNEL} NetworkUnavailable-* Route-* Neighbour-* Tunnel*",
    "addons/cilium/daemonset-*": _AGENT,
    "proxy/daemonset-kube-proxy": "*-kube-proxy Pod-kube-proxy-*",
    "network-policies/daemonset-*": "NetworkPolicies *-kube-network-policies*",
    "dns/deployment-coredns": "DNS* *-coredns*",
    "packet-rules/service": "PacketRules",
}
"""The steps that install a component, with the findings about it. A step that has failed does not depend on
a component whose step the run has not reached, so these findings are effects of the failure."""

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

    @functools.cache
    def causes(is_step: bool, skipped: frozenset[StepKey]) -> tuple[Finding, ...]:
        return tuple(_causes(_without_unreached(diagnosis, skipped), is_step=is_step))

    found = (
        cause
        for symptom in dict.fromkeys(symptoms)
        for cause in causes("/" in symptom.name, symptom.skipped)
        if any(_concerns(each, symptom, diagnosis.names) for each in (cause, *cause.consequences))
    )
    return tuple({(each.name, each.about): each for each in found}.values())


def others(symptoms: Iterable[Symptom], diagnosis: Diagnosis) -> tuple[str, ...]:
    """Return the names of the errors that are worth a mention although they explain no symptom."""
    reached = _without_unreached(diagnosis, {key for each in symptoms for key in each.skipped})
    return tuple(dict.fromkeys(each.name for each in _causes(reached, is_step=True)))


def _without_unreached(diagnosis: Diagnosis, skipped: Iterable[StepKey]) -> Diagnosis:
    """Drop the findings about the components that these steps would have installed."""
    unreached = [
        (on if on == CLUSTER else diagnosis.names.get(on, on), findings)
        for on, step in skipped
        for pattern, findings in _PROVIDED_BY.items()
        if fnmatch.fnmatchcase(step, pattern)
    ]

    def is_unreached(finding: Finding) -> bool:
        machine = finding.about or finding.host
        places = (CLUSTER, diagnosis.names.get(machine, machine))
        return any(on in places and explanation.matches(findings, finding) for on, findings in unreached)

    return dataclasses.replace(
        diagnosis, findings=tuple(itertools.filterfalse(is_unreached, diagnosis.findings))
    )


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
