"""Selects the findings of `doctor` that can explain a failed check."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from kubeboot.actions.doctor import explanation, packet_sockets
from kubeboot.actions.verify.model import Check, Outcome
from kubeboot.preflight.model import Finding

_FORWARDING = (
    "Dropped-forward Forwarding-* Drift-kernel/sysctl-*forward* PodLink-* BridgeRoute FirewallBypass"
)
_TUNNEL = "Flannel Route-* PodRoute-* Neighbour-* Overlay-* Tunnel* RestrictedPorts* Pod-kube-flannel-*"
_BRIDGE_FILTER = "Drift-kernel/*bridge* Drift-kernel/*netfilter"
_PROXY = f"{_FORWARDING} {_BRIDGE_FILTER} PacketRules *-kube-proxy Pod-kube-proxy-*"
_SERVICES = "Unit-kubelet Unit-containerd CRI"
_KUBELET = f"{_SERVICES} KubeletCertificate-* KubeletRequest-*"

FINDINGS: Mapping[Check, str] = {
    Check.POD: f"{_SERVICES} NodeReady-* *Pressure-* Flannel PodAddresses Image-* *-cni-*",
    Check.LOGS: _KUBELET,
    Check.EXEC: _KUBELET,
    Check.SAME_NODE: _FORWARDING,
    Check.ACROSS_NODES: f"{_FORWARDING} {_TUNNEL} Dropped-* NodeUnreachable",
    Check.FULL_SIZE: "PacketSize *MTU Drift-*mtu",
    Check.SERVICE: _PROXY,
    Check.NODE_PORT: _PROXY,
    Check.DNS: f"{_PROXY} DNS* Drift-dns/* *-coredns* KubeletOverride-cluster-d*",
    Check.API: f"{_PROXY} APIServer",
    Check.POLICY: f"{_BRIDGE_FILTER} NetworkPolicies Policy* *-kube-network-policies*",
    Check.VOLUME: "Addon-local-path Pod-local-path-* Pod-kube-scheduler-*",
    Check.GATEWAY: "Addon-gateway Pod-contour-*",
}
"""Shell patterns for the names of the findings that concern each check."""

_FILTERS = "`sudo nft list ruleset` and `sudo iptables-save`"
_PROXY_ADVICE = f"read kube-proxy's log on the Node, and look for rules that drop packets in {_FILTERS}"
_KUBELET_ADVICE = "check that the control planes reach TCP port 10250 of the Node"
ADVICE: Mapping[Check, str] = {
    Check.POD: "read `journalctl -u kubelet` on the Node",
    Check.LOGS: _KUBELET_ADVICE,
    Check.EXEC: _KUBELET_ADVICE,
    Check.SAME_NODE: f"look for rules that drop forwarded packets in {_FILTERS} on the Node",
    Check.ACROSS_NODES: "check `ip route` on the Node, and the firewalls on and between the machines; "
    "flannel uses UDP port 8472, or 51820 and 51821 with WireGuard",
    Check.FULL_SIZE: "compare the MTUs in `ip link` on the Nodes; if their network has a lower one, "
    "set networking.mtu to it",
    Check.SERVICE: _PROXY_ADVICE,
    Check.NODE_PORT: "check that the firewalls on and between the machines admit the NodePort range",
    Check.DNS: "read `kubectl -n kube-system logs -l k8s-app=kube-dns`, and check the kubelet's clusterDNS, "
    "and the firewall rules and NetworkPolicies for port 53",
    Check.API: "check that the firewalls admit pods to the API servers' port",
    Check.POLICY: "read the log of the policy agent on the Node; kubeboot's is kube-network-policies",
    Check.VOLUME: "read the log of the provisioner that `kubectl get storageclasses` names",
    Check.GATEWAY: "read `kubectl -n projectcontour logs -l app=contour -c contour`",
}
"""Where to look if no finding explains a failure."""


def explaining(failure: Outcome, causes: Iterable[Finding]) -> tuple[Finding, ...]:
    """Return the causes that concern this check and Node, directly or through one of their consequences."""

    def concerns(finding: Finding) -> bool:
        is_there = failure.node in ("", finding.host, finding.about)
        return is_there and explanation.matches(FINDINGS[failure.check], finding)

    return tuple(
        each for each in causes if _is_certain(each) and any(map(concerns, (each, *each.consequences)))
    )


def _is_certain(finding: Finding) -> bool:
    """A packet socket is only a warning because its Node may have no pod with a policy."""
    return finding.level == "error" or finding.name == packet_sockets.NAME
