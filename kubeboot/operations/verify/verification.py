"""The order of the checks. A Node leaves the ring when it fails a check that the later ones rely on."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from kubeboot.components.network import providers
from kubeboot.kube.clients.client import Client
from kubeboot.operations.verify import (
    blame,
    forwarding,
    guesses,
    hops,
    objects,
    pods,
    prober,
    survey,
    volume,
    workspace,
)
from kubeboot.operations.verify.model import Check, Outcome, Probe, Report, Result
from kubeboot.operations.verify.pods import Pair
from kubeboot.operations.verify.survey import Survey
from kubeboot.operations.verify.workspace import Workspace, in_parallel

_NEEDS_TRAFFIC = "it needs traffic between pods"
_PREREQUISITES = {
    Check.POD: "it needs a test pod",
    Check.EXEC: "it needs exec",
    Check.SAME_NODE: _NEEDS_TRAFFIC,
    Check.ACROSS_NODES: _NEEDS_TRAFFIC,
}
_WITHOUT_PROBES = {
    Check.ACROSS_NODES: "it needs a second working Node",
    Check.NODE_PORT: "kube-proxy serves no NodePorts on the Node's address",
}
_RECONNECTION = 180.0
"""Seconds after the start of an API server in which CoreDNS, kube-proxy and others may miss new objects.

client-go pauses for up to a minute before it reconnects, and again before it lists the objects anew.
"""
_UNKNOWN_ENFORCER = 4.0
"""Seconds to wait for a policy if kubeboot does not know whether anything enforces it."""


def preview(api: Client) -> Iterator[str]:
    """Yield the changes of a run, each of which completes the word "would"."""
    count = 2 * sum(not node.problem for node in survey.read(api).nodes)
    yield f"create a namespace {workspace.PREFIX}ID with {count} test pods, Services and a NetworkPolicy"
    yield "add a volume claim if there is a default StorageClass, and an HTTPRoute if there is a gateway"
    yield "remove that namespace again"
    yield from (f"remove the namespace {name} if its run was killed" for name in workspace.list_runs(api))


def verify(api: Client, say: Callable[[str], None]) -> Report:
    """Run all checks, and remove what they have created. `say` receives the progress."""
    cluster = survey.read(api)
    with workspace.opened(api, say) as opened:
        outcomes = _Run(opened, cluster, say).check_all()
    platforms = tuple((node.name, node.platform) for node in cluster.nodes)
    own = tuple(guesses.of_network(providers.of(cluster.spec)).items())
    return Report(outcomes, cluster.version, cluster.network, platforms, own)


class _Run:
    """The checks in one workspace, and their outcomes so far."""

    def __init__(self, place: Workspace, cluster: Survey, say: Callable[[str], None]) -> None:
        self._workspace, self._cluster, self._say = place, cluster, say
        self._outcomes: dict[tuple[Check, str], Outcome] = {}
        self._reconnected_at = time.monotonic() + _RECONNECTION - cluster.api_uptime

    def check_all(self) -> tuple[Outcome, ...]:
        self._say(f"starting two test pods on each Node, in the namespace {self._workspace.name}")
        service, *_ = in_parallel(self._workspace.create, (objects.local_service(), *objects.pod_inputs()))
        were_not_forwarding = forwarding.find_failures(self._workspace.api, self._cluster, self._say)
        pairs = self._start_pods()
        without_volume = volume.start(self._workspace, pairs)
        self._say("testing the network")
        self._check_kubelets(pairs)
        self._check_pod_traffic(self._ring(pairs))
        if ring := self._ring(pairs):
            self._check_services(ring, survey.cluster_addresses(service))
            self._check_policy(ring)
        if not without_volume:
            self._say("waiting for the volume")
        self._record([*were_not_forwarding, without_volume or volume.finish(self._workspace)])
        if not self._cluster.gateway:
            self._skip(Check.GATEWAY, "the gateway addon is not enabled")
        return (*self._outcomes.values(), *self._unchecked())

    def _start_pods(self) -> list[Pair]:
        started = list(pods.start(self._workspace, self._cluster))
        pairs = [each for each in started if isinstance(each, Pair)]
        self._record(each for each in started if isinstance(each, Outcome))
        self._record(Outcome(Check.POD, each.node.name, Result.PASSED) for each in pairs)
        return pairs

    def _check_kubelets(self, pairs: Sequence[Pair]) -> None:
        jobs = [(check, pair.client) for pair in pairs for check in (prober.check_logs, prober.check_exec)]
        self._record(in_parallel(lambda job: job[0](self._workspace, job[1]), jobs))

    def _check_pod_traffic(self, ring: Sequence[Pair]) -> None:
        backend = providers.of(self._cluster.spec).backend()
        problems = self._probe(hops.between_pods(ring, knows_tunnel=backend is not None))
        self._judge(problems, lambda probe: probe.check is not Check.FULL_SIZE)
        self._judge(problems, lambda probe: probe.check is Check.FULL_SIZE and self._has_sound_ends(probe))

    def _check_services(self, ring: Sequence[Pair], local: tuple[str, ...]) -> None:
        api, cluster = self._workspace.api, self._cluster
        node_ports = in_parallel(self._expose, ring[:2])
        probes = [*hops.to_services(ring, local, node_ports, cluster), *hops.to_api(ring, cluster)]
        if cluster.gateway:
            host = f"{self._workspace.name}.invalid"
            self._workspace.create(objects.route(host, ring[0].server.name))
            probes += hops.to_gateway(ring, cluster.gateway, host)
        name_servers = survey.read_name_servers(api)
        if cut_off := [each.node for each in name_servers if self._obstacle(each.node) == _NEEDS_TRAFFIC]:
            self._skip(Check.DNS, f"it needs traffic to the DNS pod on {cut_off[0]}")
        else:
            probes += hops.to_name_servers(ring, local, name_servers)
        problems = self._probe(probes)
        if any(problems.values()):  # After a join, a DNS pod moves to the new Node.
            current = survey.read_name_servers(api)
            gone = {address for each in name_servers if each not in current for address in each.addresses}
            problems = {probe: problem for probe, problem in problems.items() if probe.address not in gone}
        self._record(blame.judge(self._after_reconnection(problems)))

    def _expose(self, pair: Pair) -> hops.NodePort:
        service = self._workspace.create(objects.node_port_service(pair.server.name))
        port = service["spec"]["ports"][0]["nodePort"]
        return hops.NodePort(survey.cluster_addresses(service), port, pair.node.name)

    def _check_policy(self, ring: Sequence[Pair]) -> None:
        """What a policy allows can be tested only after its denial has shown that it is in effect."""
        self._workspace.create(objects.policy())
        is_expected = self._cluster.spec.network_policies.enforced
        denials = self._probe(
            hops.denied_by_policy(ring), prober.PATIENCE if is_expected else _UNKNOWN_ENFORCER
        )
        if all(denials.values()) and not is_expected:
            self._skip(Check.POLICY, "nothing enforces NetworkPolicies in this cluster")
        else:
            denials = self._after_reconnection(denials)
            allowed = self._after_reconnection(self._probe(hops.allowed_by_policy(ring)))
            self._record(blame.judge(denials | allowed))

    def _after_reconnection(self, problems: dict[Probe, str]) -> dict[Probe, str]:
        """Repeat the failed probes for as long as the start of an API server can explain them."""
        seconds = self._reconnected_at - time.monotonic()
        if seconds < 1 or not any(problems.values()):
            return problems
        self._say(f"waiting up to {seconds:.0f} s for clients to reconnect to a newly started API server")
        return problems | self._probe(filter(problems.get, problems), seconds)

    def _probe(self, probes: Iterable[Probe], patience: float = prober.PATIENCE) -> dict[Probe, str]:
        problems, not_run = prober.run(self._workspace, probes, patience)
        self._record(not_run)
        return problems

    def _judge(self, problems: Mapping[Probe, str], counts: Callable[[Probe], bool]) -> None:
        self._record(blame.judge({probe: problem for probe, problem in problems.items() if counts(probe)}))

    def _skip(self, check: Check, reason: str) -> None:
        self._record([Outcome(check, "", Result.SKIPPED, reason)])

    def _record(self, outcomes: Iterable[Outcome]) -> None:
        """Keep the worst outcome of each check on each Node."""
        for each in outcomes:
            both = (self._outcomes.get((each.check, each.node), each), each)
            self._outcomes[each.check, each.node] = min(both, key=lambda one: list(Result).index(one.result))

    def _ring(self, pairs: Sequence[Pair]) -> list[Pair]:
        return [each for each in pairs if not self._obstacle(each.node.name)]

    def _has_sound_ends(self, probe: Probe) -> bool:
        return not (self._obstacle(probe.source.node) or self._obstacle(probe.target))

    def _obstacle(self, node: str) -> str:
        """Return why no further check can run on a Node, if there is a reason."""
        known = (self._outcomes.get((check, node)) for check in _PREREQUISITES)
        return next(
            (_PREREQUISITES[each.check] for each in known if each and each.result != Result.PASSED), ""
        )

    def _unchecked(self) -> Iterator[Outcome]:
        for check in (
            each for each in Check if each is not Check.VOLUME and (each, "") not in self._outcomes
        ):
            for name in (
                node.name for node in self._cluster.nodes if (check, node.name) not in self._outcomes
            ):
                reason = self._obstacle(name) or _WITHOUT_PROBES.get(check, "the other end has failed")
                yield Outcome(check, name, Result.SKIPPED, reason)
