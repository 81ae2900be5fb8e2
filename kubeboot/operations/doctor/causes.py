"""The table of which findings cause which others. `explanation.py` applies it.

List a consequence only if the cause is enough to produce it. The first matching row wins, and rows form
chains: a stopped kubelet explains a Node that is not Ready, which explains the state of that Node's pods.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from typing import Literal

from kubeboot.base.paths import KUBERNETES_DIR, MANIFEST_DIR, PKI_DIR
from kubeboot.components.kubelet import certificate, kubeconfig
from kubeboot.pki import profiles
from kubeboot.preflight.model import Finding
from kubeboot.preflight.mounts import path_to_name

Scope = Literal["machine", "observer", "observer's Node", "peer", "named", "object", "cluster", "outage"]
"""Which findings a cause reaches.

machine: those about the same machine, whichever machine has found them.
observer: those that the same machine has found.
observer's Node: those about the machine that has found the cause.
peer: those that the same machine has found about the Node in the cause's name.
named: those with the cause's machine in their name.
object: those about the API object that a step applies.
cluster: all of them.
outage: all of them, provided that no examined machine reaches the API.
"""


@dataclasses.dataclass(frozen=True)
class NeverCause(Finding):
    """A finding that explains no other despite its name, such as a certificate that is about to expire."""


@dataclasses.dataclass(frozen=True)
class NeverConsequence(Finding):
    """A finding that always needs its own fix, such as a service that someone has stopped."""


@dataclasses.dataclass(frozen=True)
class Rule:
    """Each of the causes explains all of the consequences. Both are shell patterns, separated by spaces."""

    causes: str
    consequences: str
    scope: Scope = "machine"


def _unusable(*paths: str) -> str:
    return " ".join(f"{kind}-{path_to_name(path)}" for path in paths for kind in ("Certificate", "File"))


def _key_pair(*names: str) -> str:
    return _unusable(*(f"{PKI_DIR}/{name}.*" for name in names))


def _certificates() -> Iterator[Rule]:
    for row in (*profiles.AUTHORITIES, *profiles.CERTIFICATES):
        name = path_to_name(f"{PKI_DIR}/{row.file}.crt")
        yield Rule(f"Certificate-{name}", f"Drift-pki/{row.name} File-{name}")
    for identity in profiles.IDENTITIES:
        yield Rule(_unusable(identity.path), f"Drift-kubeconfig/{identity.name}*")


def _static_pod(name: str, step: str, port: str, probe: str, waits: str) -> Iterator[Rule]:
    """Yield the chain from a static pod's manifest, through doctor's probe of it, to what waits for it."""
    pod = f"Pod-{name}-* Missing-Pod-{name}-*"
    obstacles = f"File-{path_to_name(MANIFEST_DIR)}-{name}.yaml Drift-{step} Image-{name} Port-{port}"
    yield Rule(f"{obstacles} {_SERVICES}", f"{probe} {waits}")
    yield Rule(f"{obstacles} {probe}", f"{pod} Restarts-{name}-* {waits}")
    yield Rule(pod, waits)


def _controller(name: str, port: str) -> Iterator[Rule]:
    step = f"control-plane/kube-{name}"
    key_pairs = _key_pair(f"{name}/client", f"{name}/kube-{name}")
    yield Rule(f"{key_pairs} APIServer", f"Pod-kube-{name}-* Drift-{step}-ready")
    yield from _static_pod(f"kube-{name}", step, port, "", f"Drift-{step}-ready")


_RUNTIME = "Unit-containerd CRI RuntimeData"
_SERVICES = f"{_RUNTIME} Unit-kubelet"
_NODE = "NodeReady-* Drift-node/ready"
_API = "API Endpoints"
_CONNECTIONS = "Backend-* PeerUnreachable-* PodUnreachable-* NodeUnreachable ExternalEtcd-*"
_KUBELET_CREDENTIALS = _unusable(certificate.CURRENT_LINK, kubeconfig.PATH)
_KUBELET_CERTIFICATE = "KubeletCertificate-* KubeletRequest-*"
_ETCD_WAITS = "Drift-etcd/ready Drift-etcd/started Drift-etcd/serves Drift-etcd/copied"
_API_WAITS = "Drift-control-plane/ready Drift-control-plane/rights"
_HAPROXY_WAITS = "Drift-load-balancer/ready Drift-load-balancer/listens Drift-load-balancer/stand-in"
_MANIFESTS = f"File-{path_to_name(MANIFEST_DIR)}-* Drift-etcd/* Drift-control-plane/*"
_FLANNEL = "Pod-kube-flannel-*"
_TUNNEL = "Flannel Route-* Neighbour-* Overlay-* TunnelRoute"
_AGENT = "Pod-cilium-????? Missing-Pod-cilium-on-*"
_POD_TRAFFIC = "NodeUnreachable PodUnreachable-*"
_NO_TUNNEL = "Dropped-*put Dropped-*routing PodLink-flannel*"
_NO_FORWARDING = (
    "Dropped-forward Forwarding-cni0 Forwarding-flannel* Drift-kernel/sysctl-*forward* PodLink-cni0"
)
_DNS = "DNS Drift-dns/answers"

RULES = (
    # States in which the usual fixes would do harm
    Rule("UnfinishedRepair", f"Etcd EtcdData EtcdLeader APIServer ExternalEtcd-* {_MANIFESTS} {_NODE}"),
    Rule("UnfinishedRepair", f"Backend-* {_API}", "outage"),
    Rule("EtcdDropped", "*"),
    Rule("EtcdDisputed", "BackendClusters Drift-* Missing-*", "cluster"),
    Rule("EtcdQuorum EtcdDisputed", f"EtcdLeader APIServer Backend-* {_API}", "outage"),
    Rule("BackendClusters", f"Drift-* Missing-* ServiceAccountKeys-* {_TUNNEL} {_API} {_DNS}", "observer"),
    # The machine
    Rule("NotExamined", f"{_NODE} {_CONNECTIONS} KubeletCertificate-* API APIEndpoint EndpointUnreachable"),
    Rule("KubeletOverride-node-ip", f"Address {_KUBELET_CERTIFICATE}"),
    Rule("NodeAddressLost", "Address"),
    Rule("Address", f"{_NODE} {_CONNECTIONS} {_KUBELET_CERTIFICATE} Etcd APIServer APIEndpoint"),
    Rule("Clock", f"ClockSkew Certificate-* CertificateRenewal EtcdSnapshotAge BalancerToken {_NODE}"),
    Rule("DiskSpace-var-lib* DiskPressure-var-lib-* Inodes", "DiskPressure-{machine}"),
    Rule("DiskSpace-var-lib DiskSpace-var-lib-kubelet", "DiskPressure-var-lib-kubelet"),
    Rule("DiskSpace-var-lib DiskSpace-var-lib-containerd", "DiskPressure-var-lib-containerd Unit-containerd"),
    Rule("DiskSpace-var-lib DiskSpace-*etcd", "Etcd EtcdDefragmentation"),
    Rule("DiskSpace-var-lib DiskSpace-*backups*", "EtcdSnapshot"),
    Rule("DiskSpace-run File-*-containerd Drift-runtime/binary-containerd", "Unit-containerd"),
    Rule("File-etc-containerd-config.toml Drift-runtime/config", "Unit-containerd"),
    Rule(f"Swap Port-10250 {_RUNTIME} {_KUBELET_CREDENTIALS}", "Unit-kubelet"),
    Rule("File-*-kubelet File-var-lib-kubelet-* Drift-kubelet/binary Drift-kubelet/*config", "Unit-kubelet"),
    # Its services
    Rule(_RUNTIME, "Drift-runtime/service Drift-runtime/data Drift-runtime/unpacked-images Drift-images/*"),
    Rule("RuntimeData", "CRI Image-* Pod-* Restarts-* NetworkPolicies Hung-*"),
    Rule(_RUNTIME, "Check-images Check-lost_data Check-free_addresses Check-network_agent"),
    Rule("Unit-kubelet", f"Drift-kubelet/service {_KUBELET_CERTIFICATE}"),
    Rule(_SERVICES, f"{_NODE} NetworkAgent"),
    Rule("Unit-kubeboot-certificates", "Drift-renewal/timer"),
    Rule("Unit-kubeboot-approver", "Drift-approver/service"),
    Rule("NftCrash", "RestrictedPorts Drift-ports/service Drift-packet-rules/service Unchecked-firewalls"),
    Rule("RestrictedPorts", "Drift-ports/service"),
    Rule("Image-*", "Drift-runtime/unpacked-images"),
    *(Rule(f"Image-{name}", f"Pod-*{name}-*") for name in ("kube-proxy", "flannel", "coredns")),
    Rule("Drift-kubelet/resolv-conf", "Drift-kubelet/node-config"),
    Rule("Drift-kubelet/binary Drift-kubelet/*config", "Drift-kubelet/inputs Drift-kubelet/service"),
    # Certificates
    *_certificates(),
    Rule(_key_pair("etcd/*"), "Etcd"),
    Rule(_key_pair("ca", "sa", "apiserver", "apiserver-etcd-client"), "APIServer"),
    Rule(_key_pair("ca"), f"Backend-* VirtualIP {_API}", "observer"),
    Rule(_unusable(f"{KUBERNETES_DIR}/admin.conf"), "APICredentials"),
    Rule(_KUBELET_CREDENTIALS, f"APICredentials Drift-kubelet/*certificate* {_NODE}"),
    Rule(f"{_unusable(certificate.SERVER_LINK)} KubeletRequest-*", "KubeletCertificate-*"),
    Rule("BalancerToken", "Endpoints"),
    # The control plane
    *_static_pod("etcd", "etcd/manifest", "23[78][09]", "Etcd", _ETCD_WAITS),
    Rule("Etcd EtcdData", "Pod-etcd-* PeerUnreachable-23* ExternalEtcd-* Check-encryption"),
    Rule("Etcd EtcdData", "EtcdLeader", "outage"),
    Rule("Etcd EtcdData EtcdLeader", f"APIServer EtcdDefragmentation Check-encryption {_ETCD_WAITS}"),
    Rule("ExternalEtcd-*", "APIServer ExternalEtcdUnseen Unchecked-data", "observer"),
    *_static_pod("kube-apiserver", "control-plane/kube-apiserver", "6443", "APIServer", _API_WAITS),
    *_controller("controller-manager", "10257"),
    *_controller("scheduler", "10259"),
    *_static_pod("haproxy", "load-balancer/manifest", "844[34]", "LoadBalancer", _HAPROXY_WAITS),
    # The path to the API
    Rule("APIServer", "Backend-* PeerUnreachable-6443"),
    Rule("File-etc-kubernetes-haproxy-haproxy.cfg", "LoadBalancer"),
    Rule("LoadBalancer VirtualIP", f"APIEndpoint EndpointUnreachable {_API} {_NODE}"),
    Rule("APIEndpoint APIEndpointName", "EndpointUnreachable EndpointUnknown", "observer"),
    Rule("APIServer", f"VirtualIP EndpointUnreachable {_API}", "outage"),
    Rule("EtcdLeader Clock", "Backend-*", "observer"),
    Rule("APIEndpointName APICredentials APIServer Clock Backend-*", _API, "observer"),
    Rule("Backend-*", f"VirtualIP {_API}", "outage"),
    Rule("API", f"{_NODE} {_DNS}", "observer's Node"),
    # Nodes and pods
    Rule("Drift-node/registered", "Drift-node/* Drift-network/pod-cidr Drift-*ready Missing-Pod-*"),
    Rule("Drift-node/registered", "PodRange-* FlannelNode-* BridgeAddress"),
    Rule("PodRange-*", "FlannelNode-* BridgeAddress Pod-coredns-*"),
    Rule(_FLANNEL, "FlannelNode-*"),
    Rule("FlannelNode-*", "Drift-node/flannel-address Drift-node/mark"),
    Rule("FlannelNode-*", "Route-*", "named"),
    Rule("FlannelNode-* PodRange-*", f"{_POD_TRAFFIC} {_DNS}", "cluster"),
    Rule("NodeReady-*", f"Pod-* Drift-*ready {_CONNECTIONS} {_KUBELET_CERTIFICATE}"),
    Rule("Pod-etcd-*", "Pod-kube-apiserver-*"),
    Rule("Pod-kube-apiserver-* Missing-Pod-kube-apiserver-*", "Backend-*"),
    Rule("Backend-*", "PeerUnreachable-6443"),
    Rule("Drift-*", "Missing-*", "object"),
    Rule("Missing-*-kube-proxy PodRefused-kube-proxy", f"Drift-proxy/ready {_DNS}", "cluster"),
    Rule("Missing-*flannel* PodRefused-kube-flannel-ds", "Drift-network/ready", "cluster"),
    Rule("Missing-*coredns Missing-Service-kube-dns PodRefused-coredns-*", _DNS, "cluster"),
    Rule("Webhook-*", "WebhookDown", "cluster"),
    Rule("Pod-kube-proxy-*", f"Drift-proxy/ready {_DNS}"),
    Rule(_FLANNEL, f"Drift-network/ready NetworkUnavailable-* {_NODE} {_TUNNEL}"),
    Rule("Missing-DaemonSet-cilium PodRefused-cilium", f"{_AGENT} NetworkAgent Addon-cilium", "cluster"),
    Rule(_AGENT, "NetworkAgent"),
    Rule(
        f"{_AGENT} NetworkAgent NetworkConfig",
        f"NetworkUnavailable-* {_NODE} {_POD_TRAFFIC} {_DNS} Pod-coredns-*",
    ),
    Rule("Pod-cilium-* Missing-*-cilium-*", "Addon-cilium", "cluster"),
    Rule("Hung-kube-network-policies", "NetworkPolicies"),
    Rule("Hung-coredns DNSLoop", "Pod-coredns-* Restarts-coredns-*"),
    Rule("Unprotected-kubelet/search-domains", "SearchWildcard"),
    Rule("DNSLoop", "Resolver Drift-kubelet/resolv-conf"),
    Rule("DNSLoop", _DNS),
    Rule("Dropped-forward", "Drift-runtime/forwarding*"),
    Rule("Dropped-*", "Firewall-policy Firewall-rules"),
    Rule(f"{_NO_TUNNEL} {_NO_FORWARDING} BridgeRoute", "PodUnreachable-*"),
    Rule(_NO_TUNNEL, "NodeUnreachable"),
    Rule(_NO_TUNNEL, _POD_TRAFFIC, "observer"),
    Rule("PodLink-flannel*", _TUNNEL),
    Rule("PodRoute-*", f"Route-* RouteOverlap {_POD_TRAFFIC}", "observer"),
    Rule("Drift-node/mtu", "PacketSize"),
    Rule("NetworkPolicies", "Pod-kube-network-policies-*"),
    Rule("Route-* Neighbour-*", _POD_TRAFFIC, "peer"),
    Rule("Neighbour-*", "Overlay-*"),
    Rule("Route-*", _DNS, "observer"),
    Rule("Flannel", _POD_TRAFFIC, "observer"),
    Rule("NodeUnreachable", "PodUnreachable-*"),
    Rule("Pod-coredns-*", f"PodUnreachable-* {_DNS}"),
    Rule("PacketRules Flannel NodeUnreachable PodUnreachable-* DNS", _DNS, "observer"),
    Rule("StaleInput-coredns", "ExternalNames"),
    Rule("Pod-metrics-server-*", "Addon-metrics-server", "cluster"),
    Rule("Addon-metrics-server", "APIService-v1beta1.metrics.k8s.io", "cluster"),
)
