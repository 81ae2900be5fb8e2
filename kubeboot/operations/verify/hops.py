"""Chooses the probes. The Nodes form a ring, and each one sends a limited number to its neighbours."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Sequence
from typing import TypeVar

from kubeboot.operations.verify import objects
from kubeboot.operations.verify.model import Check, Endpoint, Kind, Probe
from kubeboot.operations.verify.pods import Pair
from kubeboot.operations.verify.survey import DNS_PORT, Survey

T = TypeVar("T")

REACH = 4
"""The number of neighbours on each side. Up to nine Nodes therefore test all pairs."""
_OWN_NAME_SERVER = Endpoint("its name server", ("",), DNS_PORT)


@dataclasses.dataclass(frozen=True)
class NodePort:
    """A Service with a single pod, which is on the Node `backend`."""

    addresses: tuple[str, ...]
    port: int
    backend: str


def around(ring: Sequence[T], index: int, reach: int) -> tuple[T, ...]:
    """Return an item and its neighbours, each once."""
    steps = sorted(range(-reach, reach + 1), key=abs) if ring else ()
    return tuple(dict.fromkeys(ring[(index + step) % len(ring)] for step in steps))


def _probes(
    check: Check, source: Endpoint, target: Endpoint, *kinds: Kind, arguments: Sequence[str] = ()
) -> Iterator[Probe]:
    name = f"{target.name} on {target.node}" if target.node else target.name
    for address in target.addresses:
        for kind in kinds:
            yield Probe(check, kind, source, name, address, target.port, target.node, tuple(arguments))


def between_pods(ring: Sequence[Pair], *, knows_tunnel: bool) -> Iterator[Probe]:
    """Full-size TCP uses the port that the policy denies later, which shows that the port was open before."""
    for index, pair in enumerate(ring):
        for other in around(ring, index, REACH):
            server = dataclasses.replace(other.server, name="a pod")
            check = Check.SAME_NODE if other is pair else Check.ACROSS_NODES
            yield from _probes(check, pair.client, server, "tcp", "udp")
            # Where kubeboot knows the tunnel, a pod's MTU fits all paths. Others may use MTU discovery.
            whole = ("unfragmented",) if knows_tunnel else ()
            yield from _probes(Check.FULL_SIZE, pair.client, server, "full-udp", arguments=whole)
            second = dataclasses.replace(server, port=objects.DENIED_PORT)
            yield from _probes(Check.FULL_SIZE, pair.client, second, "full-tcp")


def to_services(
    ring: Sequence[Pair], local: tuple[str, ...], node_ports: Sequence[NodePort], survey: Survey
) -> Iterator[Probe]:
    """Each probe has only one possible backend, so that a retry cannot hide a broken path."""
    same_node = Endpoint("a new Service with its pod on the same Node", local, objects.PORT)
    hairpin = Endpoint("itself through a new Service", local[:1], objects.PORT)
    for index, pair in enumerate(ring):
        yield from _probes(Check.SERVICE, pair.client, same_node, "tcp", "udp")
        yield from _probes(Check.SERVICE, pair.server, hairpin, "tcp")
        service = next((each for each in node_ports if each.backend != pair.node.name), node_ports[0])
        remote = Endpoint(f"a new Service with its pod on {service.backend}", service.addresses, objects.PORT)
        yield from _probes(Check.SERVICE, pair.client, remote, "tcp")
        # kube-proxy serves the first address of each IP family.
        first = {":" in each: each for each in reversed(pair.node.addresses)}
        served = (first[":" in each] for each in service.addresses if (":" in each) in first)
        port = Endpoint(
            "a NodePort", tuple(filter(survey.serves_node_ports, served)), service.port, pair.node.name
        )
        for other in around(ring, index, 1):
            yield from _probes(Check.NODE_PORT, other.client, port, "tcp")


def to_name_servers(
    ring: Sequence[Pair], local: Sequence[str], servers: Sequence[Endpoint]
) -> Iterator[Probe]:
    """Each pod behind the DNS Service is also asked directly, because the Service picks one at random."""
    for index, pair in enumerate(ring):
        for server in (_OWN_NAME_SERVER, *around(servers, index, 2)):
            for address in local:
                question = (objects.LOCAL_SERVICE, address)
                yield from _probes(Check.DNS, pair.client, server, "dns-udp", "dns-tcp", arguments=question)
                if server is _OWN_NAME_SERVER:
                    yield from _probes(Check.DNS, pair.client, server, "search", arguments=question)


def to_api(ring: Sequence[Pair], survey: Survey) -> Iterator[Probe]:
    for index, pair in enumerate(ring):
        for server in (survey.api_service, *around(survey.api_servers, index, 2)):
            yield from _probes(Check.API, pair.client, server, "api")


def to_gateway(ring: Sequence[Pair], gateway: Endpoint, host: str) -> Iterator[Probe]:
    for pair in ring:
        yield from _probes(Check.GATEWAY, pair.client, gateway, "tcp", arguments=(host,))


def denied_by_policy(ring: Sequence[Pair]) -> Iterator[Probe]:
    for index, pair in enumerate(ring):
        server = dataclasses.replace(pair.server, name="a denied port of a pod", port=objects.DENIED_PORT)
        for other in around(ring, index, 1):
            yield from _probes(Check.POLICY, other.client, server, "denied")


def allowed_by_policy(ring: Sequence[Pair]) -> Iterator[Probe]:
    for index, pair in enumerate(ring):
        server = dataclasses.replace(pair.server, name="an allowed port of a pod")
        for other in around(ring, index, 1):
            yield from _probes(Check.POLICY, other.client, server, "tcp")
            name = f"a pod on {other.node.name}, while the sender has an ingress policy"
            client = Endpoint(name, other.client.addresses, objects.PORT)
            yield from _probes(Check.POLICY, pair.server, client, "tcp", "udp")
