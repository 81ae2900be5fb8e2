"""The error for a broken hop, with its cause if the machine shows one."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kubeboot import errors, unknown
from kubeboot.actions.pod_traffic.hops import Hop, Problem
from kubeboot.actions.pod_traffic.targets import Node, Survey
from kubeboot.components.effective import packet_filter
from kubeboot.components.effective.packet_filter import Packet
from kubeboot.components.network import flannel_backends
from kubeboot.components.network.pod_network import BRIDGE
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.api import HostView
from kubeboot.host.model import Rule
from kubeboot.kube.objects.names import shortened

_ADVICE = {
    Hop.BRIDGE: "check that the firewall of {node} forwards packets from and to {pods}",
    Hop.TUNNEL: "check that UDP {ports} is open in both directions between {node} and {peers}",
    Hop.DNS_POD: "check CoreDNS's log, and that the firewall of {peers} forwards packets from and to {pods}",
    Hop.SERVICE: "check the log of kube-proxy on {node}",
}


def error(
    host: HostView, name: str, spec: ClusterSpec, survey: Survey, problem: Problem
) -> errors.KubebootError:
    """Return the error for a problem that has a hop."""
    advice = _ADVICE[problem.hop or Hop.BRIDGE].format(
        node=name,
        peers=shortened(problem.peers),
        pods=spec.networking.pod_subnet,
        ports=" and ".join(map(str, flannel_backends.of(spec).ports(spec))),
    )
    node = survey.nodes[name]

    def diagnose() -> str:
        if problem.hop is Hop.BRIDGE:
            return next(_dropping_rules(host, _packets(spec, node, None)), advice)
        if problem.hop is not Hop.TUNNEL:
            return advice
        rule = next(_dropping_rules(host, _packets(spec, node, survey.nodes[problem.peers[0]])), advice)
        return "; ".join((rule, *_other_network(host, name, survey, problem.peers[0])))

    found = unknown.attempt(diagnose)
    return errors.KubebootError(
        f"the pod network does not work on {name}: {problem.text}",
        hint=f"{found if isinstance(found, str) else advice}; `kubeboot verify` tests every hop",
        reason="KB_POD_TRAFFIC",
    )


def _dropping_rules(host: HostView, packets: Iterable[Packet]) -> Iterator[str]:
    loaded = packet_filter.read(host)
    for packet in packets:
        if (culprit := loaded.find_drop(packet)) is None:
            continue
        table = f"{culprit.family} {culprit.table}"
        if isinstance(culprit, Rule):
            cause = f"the chain {table} {culprit.chain} has the rule `{culprit.text}`"
        else:
            cause = f"the chain {table} {culprit.name} has the policy `drop`"
        yield f"{cause}: accept the pods' traffic there, or run init, join or up with --open-firewall"


def _packets(spec: ClusterSpec, node: Node, peer: Node | None) -> Iterator[Packet]:
    """Yield the packets that this machine's firewall must pass on the way to a pod here, or on `peer`."""
    for pods in spec.networking.pod_ranges:
        device = flannel_backends.of(spec).device_for(pods)
        yield Packet("forward", pods, pods, BRIDGE, device.name if peer else BRIDGE, "udp", 53)
        if peer and (":" in pods) == (":" in node.address):
            yield Packet("input", peer.address, node.address, protocol="udp", port=device.port)


def _other_network(host: HostView, name: str, survey: Survey, peer: str) -> Iterator[str]:
    """The tunnel's packets have the Node's address as their source, whichever interface they leave by."""
    own, other = survey.nodes[name].address, survey.nodes[peer].address
    source = host.route_source(other) if own and other else None
    if source and source != own:
        yield (
            f"{name} has the Node address {own}, but its route to {peer} ({other}) starts at {source}, and "
            "many networks drop such packets, so give all Nodes addresses in one network"
        )
