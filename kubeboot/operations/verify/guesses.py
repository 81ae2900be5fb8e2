"""Where to look if no finding of `doctor` explains a failed check."""

from __future__ import annotations

from collections.abc import Mapping

from kubeboot.components.network.interface import PodNetwork
from kubeboot.operations.verify.model import Check

_FILTERS = "`sudo nft list ruleset` and `sudo iptables-save`"
_PROXY = f"kube-proxy's log on the Node may show it, or a rule in {_FILTERS} may drop the packets"
_KUBELET = "a firewall may keep the control planes from reaching TCP port 10250 of the Node"
GUESSES: Mapping[Check, str] = {
    Check.POD: "`journalctl -u kubelet` on the Node may show it",
    Check.LOGS: _KUBELET,
    Check.EXEC: _KUBELET,
    Check.SAME_NODE: f"a rule in {_FILTERS} on the Node may drop forwarded packets",
    Check.ACROSS_NODES: "a route may be missing on the Node, or a firewall between the machines may block "
    "the tunnel; flannel uses UDP port 8472, or 51820 and 51821 with WireGuard",
    Check.FULL_SIZE: "the machines' network may have a lower MTU than `ip link` shows on the Nodes; if so, "
    "set networking.mtu to it",
    Check.SERVICE: _PROXY,
    Check.NODE_PORT: "a firewall on or between the machines may block the NodePort range",
    Check.DNS: "`kubectl -n kube-system logs -l k8s-app=kube-dns` may show it; the kubelet's clusterDNS may "
    "be wrong, or a firewall rule or NetworkPolicy may block port 53",
    Check.API: "a firewall may keep pods from reaching the API servers' port",
    Check.POLICY: "the log of the policy agent on the Node may show it; kubeboot's is kube-network-policies",
    Check.VOLUME: "the log of the provisioner that `kubectl get storageclasses` names may show it",
    Check.GATEWAY: "`kubectl -n projectcontour logs -l app=contour-controller` may show it",
}


def of_network(network: PodNetwork) -> Mapping[Check, str]:
    """Return the guesses that differ if the pod network has an agent, which does all the forwarding."""
    if (agent := network.agent) is None:
        return {}
    log = f"the log of {agent.title} on the Node may show it (its pod: `{agent.pod_command('get', 'NODE')}`)"
    ports = " and ".join(map(str, network.udp_ports()))
    path = (
        f"a firewall between the machines may block UDP {ports}"
        if ports
        else "the machines' network may not route the pods' addresses"
    )
    return {
        **dict.fromkeys((Check.SAME_NODE, Check.SERVICE, Check.POLICY), log),
        Check.ACROSS_NODES: f"{path}; or {log}",
        Check.NODE_PORT: f"{GUESSES[Check.NODE_PORT]}; or {log}",
    }
