"""Host names, IP addresses and ports in the forms that certificates and URLs use."""

from __future__ import annotations

import ipaddress


def is_ip(host: str) -> bool:
    """Return whether the host is an IP address."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def host_of(endpoint: str) -> str:
    """Return the host of "name:8443", "10.0.0.1", "[fd00::1]:8443" or "fd00::1"."""
    if endpoint.startswith("["):
        return endpoint[1:].partition("]")[0]
    if is_ip(endpoint):
        return endpoint
    return endpoint.rpartition(":")[0] if ":" in endpoint else endpoint


def split(text: str, port: int) -> tuple[str, int]:
    """Split an endpoint into host and port. `port` is the default."""
    host = host_of(text)
    port_part = text.removeprefix(f"[{host}]").removeprefix(host)
    return host, int(port_part[1:]) if port_part.startswith(":") else port


def join(host: str, port: int) -> str:
    """Join a host and a port. An IPv6 address is put in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_address_and_port(text: str) -> bool:
    """Return whether the text is an IP address and a port, in the form that `join` writes."""
    host, _, port = text.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    number = int(port) if port.isdecimal() and len(port) <= 5 else 0
    return is_ip(host) and 0 < number < 65536 and text == join(host, number)


def url(host: str, port: int) -> str:
    """Return the https URL of a host and port."""
    return f"https://{join(host, port)}"


def first_addresses(subnets: str) -> tuple[str, ...]:
    """Return the first address of each comma-separated subnet. The Service `kubernetes` uses it."""
    networks = [ipaddress.ip_network(subnet.strip(), strict=False) for subnet in subnets.split(",")]
    return tuple(str(network.network_address + 1) for network in networks)


def loopback(address: str) -> str:
    """Return the loopback address in the family (IPv4 or IPv6) of `address`."""
    return "::1" if ":" in address else "127.0.0.1"
