"""The settings of Cilium, which `podNetwork: cilium` installs as an addon that is rendered from its chart."""

from __future__ import annotations

from collections.abc import Mapping

from kubeboot.config.spec import CiliumPort, ClusterSpec

NAME = "cilium"
"""The name of the pod network, the addon, the Helm release and the agents' DaemonSet."""
NAMESPACE = "kube-system"
OPERATOR = "cilium-operator"
_DEFAULT_PORTS: Mapping[CiliumPort, int] = {"vxlan": 8472, "health": 4240}


def ports(spec: ClusterSpec) -> Mapping[CiliumPort, int]:
    """Return the ports between Nodes. A joining machine may not read the values that decide them."""
    stored = spec.networking.cilium_ports
    return _DEFAULT_PORTS if stored is None else stored
