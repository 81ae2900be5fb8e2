"""The routing tables in /proc of a machine whose only routes are the blackhole routes of active units."""

from __future__ import annotations

import ipaddress
import re

from tests.fakes.systemd import FakeSystemd

TABLES = {"/proc/net/route": 4, "/proc/net/ipv6_route": 6}
_COMMAND = re.compile(r"ExecStart=ip route replace blackhole (\S+)")


def read(systemd: FakeSystemd, path: str) -> bytes | None:
    """Return one of the `TABLES`, or None if it has no routes."""
    active = (name for name, unit in tuple(systemd.units.items()) if unit.active == "active")
    text = "\n".join(line for name in active for line in systemd.loaded.get(name, ()))
    networks = map(ipaddress.ip_network, _COMMAND.findall(text))
    rows = [_row(network) for network in networks if network.version == TABLES[path]]
    header = ["Iface Destination"] if TABLES[path] == 4 else []
    return "\n".join((*header, *rows, "")).encode() if rows else None


def _row(network: ipaddress.IPv4Network | ipaddress.IPv6Network) -> str:
    address, mask = network.network_address.packed, network.netmask.packed
    if network.version == 4:
        return f"* {address[::-1].hex()} 00000000 0001 0 0 4000000000 {mask[::-1].hex()} 0 0 0"
    return f"{address.hex()} {network.prefixlen:02x} {0:032} 00 {0:032} ee6b2800 1 0 00200200 lo"
