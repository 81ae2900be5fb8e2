"""Reads a machine's routes from /proc."""

from __future__ import annotations

import dataclasses
import ipaddress
from collections.abc import Iterator

from kubeboot.base import malformed
from kubeboot.host.api import HostView

_NO_DEVICE = "*"
_RTF_REJECT = 0x200


@dataclasses.dataclass(frozen=True)
class Route:
    """A route. `device` is empty if the route discards packets, as a blackhole route does."""

    destination: ipaddress.IPv4Network | ipaddress.IPv6Network
    device: str


def read_routes(host: HostView) -> Iterator[Route]:
    """Yield the IPv4 routes of the main table, and all IPv6 routes."""
    for path, header, columns, parse in (
        ("/proc/net/route", 1, 8, _ipv4_route),
        ("/proc/net/ipv6_route", 0, 10, _ipv6_route),
    ):
        rows = _rows(host, path)[header:]
        with malformed.interpreting(path, host=host.name):
            routes = [parse(fields) for fields in rows if len(fields) >= columns]
        yield from routes


def _ipv4_route(fields: list[str]) -> Route:
    destination = ipaddress.IPv4Network(f"{_ipv4(fields[1])}/{_ipv4(fields[7])}", strict=False)
    return Route(destination, "" if fields[0] == _NO_DEVICE else fields[0])


def _ipv6_route(fields: list[str]) -> Route:
    prefix = (bytes.fromhex(fields[0]), int(fields[1], 16))
    discards = int(fields[8], 16) & _RTF_REJECT
    return Route(ipaddress.IPv6Network(prefix, strict=False), "" if discards else fields[9])


def has_blackhole(host: HostView, network: str) -> bool:
    """Return whether a route to exactly this network discards packets."""
    return Route(ipaddress.ip_network(network), "") in read_routes(host)


def _rows(host: HostView, path: str) -> list[list[str]]:
    return [line.split() for line in (host.read(path) or b"").decode(errors="replace").splitlines()]


def _ipv4(digits: str) -> ipaddress.IPv4Address:
    """/proc/net/route has hexadecimal addresses in the machine's byte order."""
    return ipaddress.IPv4Address(bytes.fromhex(digits)[::-1])
