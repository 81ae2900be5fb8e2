"""The error for a broken hop, with its cause if the machine shows one."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from kubeboot import errors
from kubeboot.actions.pod_traffic.hops import Hop, Problem
from kubeboot.actions.pod_traffic.targets import Survey
from kubeboot.components.network import firewall, flannel_backends
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.api import HostView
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
    with contextlib.suppress(errors.KubebootError):
        if problem.hop is Hop.BRIDGE:
            advice = next(_closed_chains(host, spec), advice)
        elif problem.hop is Hop.TUNNEL:
            advice = "; ".join((advice, *_other_network(host, name, survey, problem.peers[0])))
    return errors.KubebootError(
        f"the pod network does not work on {name}: {problem.text}",
        hint=f"{advice}; `kubeboot verify` tests every hop",
        reason="KB_POD_TRAFFIC",
    )


def _closed_chains(host: HostView, spec: ClusterSpec) -> Iterator[str]:
    for chain in firewall.closed_chains(host.nft_chains()):
        if (chain.hook, chain.policy) == ("forward", "drop"):
            yield (
                f"the chain {chain.family} {chain.table} {chain.name} has the policy `drop`: accept packets "
                f"from and to {spec.networking.pod_subnet} there, or run `kubeboot init`, `join` or `up` "
                "with --open-firewall"
            )


def _other_network(host: HostView, name: str, survey: Survey, peer: str) -> Iterator[str]:
    """The tunnel's packets have the Node's address as their source, whichever interface they leave by."""
    own, other = survey.nodes[name].address, survey.nodes[peer].address
    source = host.route_source(other) if own and other else None
    if source and source != own:
        yield (
            f"{name} has the Node address {own}, but its route to {peer} ({other}) starts at {source}, and "
            "many networks drop such packets, so give all Nodes addresses in one network"
        )
