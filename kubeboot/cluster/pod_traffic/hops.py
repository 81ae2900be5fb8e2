"""Probes one Node once, and finds the first hop that its pods' packets do not pass.

A missing reply is a failure only if a sound cluster cannot explain it.
"""

from __future__ import annotations

import dataclasses
import enum
from collections.abc import Iterable, Iterator, Sequence

from kubeboot.base import timeouts
from kubeboot.cluster.pod_traffic.targets import Survey, Target
from kubeboot.components.kubelet import serving
from kubeboot.components.network import coredns, providers
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.api import HostTarget
from kubeboot.host.pod_packets import PodProbe, PodReplies
from kubeboot.kube.clients import dns
from kubeboot.kube.objects.names import shortened
from kubeboot.steps import connections

NO_NETWORK = "no pod network is installed yet"
_QUERY_NUMBER = 1
_QUICK, _THOROUGH = 0.5, 3.0
"""Seconds to wait for a reply. The IPv6 address of a new bridge is unusable for up to two."""
_BRIEF, _LONG = 10.0, 60.0
"""Seconds of patience. Kubernetes takes up to 55 to notice that a Node has lost the API server."""


class Hop(enum.Enum):
    """A part of the way from a pod to the cluster DNS."""

    AGENT = enum.auto()
    BRIDGE = enum.auto()
    TUNNEL = enum.auto()
    DNS_POD = enum.auto()
    SERVICE = enum.auto()


@dataclasses.dataclass(frozen=True)
class Problem:
    """Why a Node has not passed. Without a `hop`, nothing is known to be broken.

    `patience`: the seconds for which a sound cluster may show it. `peers`: the Nodes at the other end.
    """

    text: str
    patience: float = 0.0
    hop: Hop | None = None
    peers: tuple[str, ...] = ()


def examine(host: HostTarget, name: str, spec: ClusterSpec, survey: Survey, *, quick: bool) -> Problem | None:
    """Return None if a pod on this Node reaches another pod and DNS.

    A `quick` probe sends only what a sound Node needs to pass, so its problem may name the wrong hop.
    """
    node, plugin = survey.nodes.get(name), providers.of(spec).probe_plugin()
    if node is not None and node.lacks_network and not spec.networking.traits.is_managed:
        return Problem(NO_NETWORK)
    if node is None or not node.is_ready:
        return Problem("the Node is not Ready", _BRIEF)
    pods, service = survey.dns_pods(name), coredns.service_address(spec)
    question = f"kubernetes.default.svc.{spec.networking.dns_domain}"
    probe = PodProbe(
        dns.encode_question(question, _QUERY_NUMBER, ipv6=":" in spec.networking.service_ranges[0]),
        (service, *(pod.address for pod in pods)),
        timeouts.extended(_QUICK if quick else _THOROUGH),
    )
    agent = survey.agent
    process = agent.probe_process(host) if agent else ""
    tunnels = survey.tunnels(name, agent.routers(host) if agent else None)
    if plugin or process:
        path, config = plugin or ("", "")
        crossed = {_family(pod.address) for pod in pods if quick and pod.node != name}
        without_pod = set(map(_family, spec.networking.pod_ranges)) - {_family(pod.address) for pod in pods}
        probe = dataclasses.replace(
            probe,
            plugin=path,
            config=config,
            process=process,
            kubelets=tuple(t.address for t in tunnels if _family(t.address) not in crossed),
            neighbour=not quick or bool(without_pod),
        )
    replies = host.probe_pod_network(probe)
    if agent and process and replies.obstacle in ("", f"{process} does not run") and not replies.sources:
        text = f"{agent.title} does not run or has not finished starting, so no pod can start"
        return Problem(text, agent.start_seconds, Hop.AGENT)
    if replies.obstacle or not replies.sources:
        return Problem(replies.obstacle or "the pod has no address")
    attempt = _Attempt(host, name, spec, survey, tunnels, replies)
    problems = list(attempt.own_pod_problems() if plugin or process else attempt.running_pod_problems())
    return min(problems, key=lambda problem: problem.hop is None, default=None)


@dataclasses.dataclass(frozen=True)
class _Attempt:
    host: HostTarget
    name: str
    spec: ClusterSpec
    survey: Survey
    tunnels: Sequence[Target]
    replies: PodReplies

    def own_pod_problems(self) -> Iterator[Problem]:
        for family in sorted(set(map(_family, self.replies.sources))):
            yield from self._between_pods(family)
        yield from self._service()

    def running_pod_problems(self) -> Iterator[Problem]:
        """The source is a running pod, which any kind of policy may isolate, so nothing is a failure."""
        pods = [pod for pod in self.survey.dns_pods(self.name) if pod.address not in self.replies.sources]
        if silent := self._silent(pods):
            yield Problem(f"a running pod gets no reply from DNS at {_describe(silent)}", _BRIEF)
        for problem in self._service():
            yield Problem(problem.text, min(problem.patience, _BRIEF))
        if not pods:
            yield Problem("no other DNS pod is Ready")

    def _between_pods(self, family: str) -> Iterator[Problem]:
        pods = [pod for pod in self.survey.dns_pods(self.name) if _family(pod.address) == family]
        tunnels = [each for each in self.tunnels if _family(each.address) == family]
        silent = self._silent(pods)
        is_isolated = silent == pods and family not in map(_family, self.replies.neighbours)
        if is_isolated and (problem := self._own_node(family, pods, tunnels)):
            yield problem
            return
        remote = [pod for pod in pods if pod.node != self.name]
        has_crossed = self._silent(remote) != remote or self._silent(tunnels) != tunnels
        if (remote or tunnels) and not has_crossed:
            yield self._tunnel(remote, tunnels)
        elif lost := self._on_running_machines(silent):
            text = f"a pod gets no reply from the DNS pod {_describe(lost)}"
            if self.survey.may_have_policies:
                yield Problem(f"{text}, which a NetworkPolicy or a firewall there may isolate", _BRIEF)
            elif silent == pods and self.spec.dns.managed:
                yield Problem(text, _LONG, Hop.DNS_POD, _nodes(lost))
            else:
                yield Problem(text, _BRIEF)

    def _own_node(self, family: str, pods: Sequence[Target], tunnels: Sequence[Target]) -> Problem | None:
        """With an agent, the neighbour is the Node itself, and policies apply to the probe."""
        if (agent := self.survey.agent) is None:
            return Problem(
                f"a pod cannot reach another pod on the same Node over {family}", _BRIEF, Hop.BRIDGE
            )
        if self._silent(tunnels) != tunnels:
            return None
        text = f"a pod reaches neither its own Node nor another pod over {family}"
        if not pods or self.survey.may_have_policies:
            return Problem(f"{text}, which a policy or a firewall may cause", _LONG)
        return Problem(text, agent.start_seconds, Hop.BRIDGE)

    def _tunnel(self, pods: Sequence[Target], tunnels: Sequence[Target]) -> Problem:
        """A policy may isolate a pod, and a firewall may protect a kubelet, so a failure needs both."""
        if tunnels and (lost := self._on_running_machines(pods)):
            text = f"a pod cannot reach pods on other Nodes: there is no reply from {_describe(lost)}"
            return Problem(text, _LONG, Hop.TUNNEL, _nodes(lost))
        names = shortened(_nodes(pods or tunnels))
        # An agent records the other Nodes late, and they learn of a new one only after it has started.
        patience = _BRIEF if self.survey.agent is None else _LONG + _BRIEF
        return Problem(f"a pod gets no reply from {names} through the pod network", patience)

    def _service(self) -> Iterator[Problem]:
        address, pods = coredns.service_address(self.spec), self.survey.dns_pods(self.name)
        if _resolves(self.replies.answers.get(address)):
            return
        text = f"a pod cannot resolve names through the DNS Service at {address}"
        is_ours = self.spec.dns.managed and (self.spec.networking.kube_proxy or self.survey.agent)
        if not pods:
            start = self.survey.agent.start_seconds if self.survey.agent else _LONG
            yield Problem("no DNS pod is Ready", start / 2 if self.survey.has_starting_pod else 0.0)
        elif is_ours and all(_resolves(self.replies.answers.get(pod.address)) for pod in pods):
            yield Problem(f"{text}, although it reaches the DNS pods", _LONG, Hop.SERVICE)
        else:
            yield Problem(text, _BRIEF)

    def _silent(self, targets: Iterable[Target]) -> list[Target]:
        replied = {*self.replies.answers, *self.replies.kubelets}
        return [each for each in targets if each.address not in replied]

    def _on_running_machines(self, targets: Sequence[Target]) -> list[Target]:
        """A Node stays Ready for most of a minute after its machine has stopped."""
        running = {name for name in _nodes(targets) if name == self.name or self._responds(name)}
        return [each for each in targets if each.node in running]

    def _responds(self, name: str) -> bool:
        node = self.survey.nodes[name]
        if not node.address:
            return True
        port = self.spec.api_server.bind_port if node.is_control_plane else serving.PORT
        return connections.dial_error(self.host, node.address, port, 1.0) is None


def _resolves(answer: bytes | None) -> bool:
    try:
        return bool(dns.decode_addresses(answer or b"", _QUERY_NUMBER))
    except dns.BadAnswer:
        return False


def _family(address: str) -> str:
    return "IPv6" if ":" in address else "IPv4"


def _nodes(targets: Iterable[Target]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(each.node for each in targets))


def _describe(targets: Iterable[Target]) -> str:
    return shortened([f"{each.address} on {each.node}" for each in targets])
