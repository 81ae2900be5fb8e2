"""The error for a broken hop. `doctor`'s checks look for its cause."""

from __future__ import annotations

from kubeboot.base import errors
from kubeboot.cluster.pod_traffic.hops import Hop, Problem
from kubeboot.cluster.pod_traffic.targets import Survey
from kubeboot.components.network import tunnel_guess
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.api import HostView
from kubeboot.kube.objects.names import shortened

_FORWARDING = "the firewall of {} may not forward packets from and to {}"


def error(
    host: HostView, name: str, spec: ClusterSpec, survey: Survey, problem: Problem
) -> errors.KubebootError:
    """Return the error for a problem that has a hop."""
    pods, nodes = spec.networking.pod_subnet, (name, *problem.peers)
    agent = survey.agent
    match problem.hop:
        case Hop.AGENT | Hop.BRIDGE if agent:
            guess = f"the state or log of {agent.title} may show it: {agent.pod_command('describe', name)}"
            symptom = errors.Symptom("pod" if problem.hop is Hop.AGENT else "same-node", nodes, guess)
        case Hop.TUNNEL:
            peers = {peer: survey.nodes[peer].address for peer in problem.peers}
            guess = tunnel_guess.guess(host, spec, name, survey.nodes[name].address, peers)
            symptom = errors.Symptom("across-nodes", nodes, guess)
        case Hop.DNS_POD:
            guess = f"CoreDNS's log may show it, or {_FORWARDING.format(shortened(problem.peers), pods)}"
            symptom = errors.Symptom("dns", nodes, guess)
        case Hop.SERVICE:
            forwarder = agent.title if agent else "kube-proxy"
            symptom = errors.Symptom("service", nodes, f"the log of {forwarder} on {name} may show it")
        case _:
            symptom = errors.Symptom("same-node", nodes, _FORWARDING.format(name, pods))
    return errors.KubebootError(
        f"the pod network does not work on {name}: {problem.text}",
        hint="`kubeboot verify` tests every hop",
        reason="KB_POD_TRAFFIC",
        symptoms=(symptom,),
    )
