"""What may stop the tunnel's packets between the machines, where no check can see it."""

from __future__ import annotations

from collections.abc import Mapping

from kubeboot.base import unknown
from kubeboot.components.network import providers
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.api import HostView
from kubeboot.kube.objects.names import shortened


def guess(host: HostView, spec: ClusterSpec, name: str, address: str, peers: Mapping[str, str]) -> str:
    """Return the guess for a Node and its address. `peers` has those of the Nodes that do not reply."""
    numbers = providers.of(spec).udp_ports()
    ports = f"UDP {' and '.join(map(str, numbers))}" if numbers else "the ports of your pod network"
    blocked = f"a firewall may block {ports} between {name} and {shortened(peers)}, in either direction"
    peer, other = next(iter(peers.items()))
    source = unknown.attempt(lambda: host.route_source(other)) if address and other else None
    if not isinstance(source, str) or source == address:
        return blocked
    # The tunnel's packets have the Node's address as their source, whichever interface they leave by.
    return (
        f"{blocked}; or the network may drop the packets, because {name} has the Node address {address}, but "
        f"its route to {peer} ({other}) starts at {source}; if so, give all Nodes addresses in one network"
    )
