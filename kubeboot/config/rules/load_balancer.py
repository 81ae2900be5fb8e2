"""Rules for the load balancer of the API servers and for its virtual IP."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterable, Iterator

from kubeboot.config import syntax
from kubeboot.config.problems import FieldPath, Problem
from kubeboot.config.rules.node import first_family, outside_subnets
from kubeboot.config.spec import ClusterSpec, VirtualIp
from kubeboot.pki import addresses

_SECTION: FieldPath = ("loadBalancer",)
_VIRTUAL: FieldPath = (*_SECTION, "virtualIP")
_ENDPOINT: FieldPath = ("controlPlaneEndpoint",)


def _endpoint_needed(spec: ClusterSpec) -> Iterator[Problem]:
    mode, virtual_ip = spec.load_balancer.mode, spec.load_balancer.virtual_ip
    has_endpoint = spec.control_plane_endpoint is not None or (virtual_ip is not None and mode == "machines")
    if mode != "local" and not has_endpoint:
        yield Problem(
            _ENDPOINT,
            f"the load balancer mode `{mode}` requires controlPlaneEndpoint",
            "set the name or address of the load balancer",
            related_paths=((*_SECTION, "mode"),),
        )


def _virtual_ip(spec: ClusterSpec) -> Iterator[Problem]:
    virtual_ip = spec.load_balancer.virtual_ip
    if virtual_ip is None:
        return
    if spec.load_balancer.mode == "external":
        message = "needs haproxy, which loadBalancer.mode `external` does not install"
        yield Problem(_VIRTUAL, message, "keep one of them", related_paths=((*_SECTION, "mode"),))
    path = (*_VIRTUAL, "address")
    if wrong := _check_address(virtual_ip.address):
        message = f"`{virtual_ip.address}` {wrong}"
        yield Problem(path, message, "use a free address of the machines' network")
        return
    address = ipaddress.ip_address(virtual_ip.address)
    yield from first_family(spec, path, address)
    yield from outside_subnets(spec, path, address)
    host = addresses.host_of(spec.control_plane_endpoint or "")
    if syntax.parse_ip(host) is not None and host != virtual_ip.address:
        message = f"`{host}` is not the virtual IP {virtual_ip.address}"
        yield Problem(_ENDPOINT, message, "use a DNS name, or remove it", related_paths=(path,))


def _peers(spec: ClusterSpec) -> Iterator[Problem]:
    virtual_ip = spec.load_balancer.virtual_ip or VirtualIp(address="")
    for n, text in enumerate(virtual_ip.peers):
        path = (*_VIRTUAL, "peers", n)
        if wrong := _check_address(text):
            yield Problem(path, f"`{text}` {wrong}", "use the machines' own addresses")
        elif text == virtual_ip.address:
            yield Problem(path, f"`{text}` is the virtual IP itself", "use the machines' own addresses")
        elif text in virtual_ip.peers[:n]:
            yield Problem(path, f"`{text}` is given twice", "keep one of them")


def _check_address(text: str) -> str | None:
    address = syntax.parse_ip(text)
    if address is None:
        return "is not an IP address"
    if not syntax.is_reachable(address):
        return "cannot be reached from other machines"
    return None


LOAD_BALANCER_RULES: tuple[Callable[[ClusterSpec], Iterable[Problem]], ...] = (
    _endpoint_needed,
    _virtual_ip,
    _peers,
)
