"""The addresses, ports and URLs of the control plane endpoint and load balancer, derived from the spec."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping

from kubeboot.config import network_traits
from kubeboot.config.node import Role
from kubeboot.config.spec import ClusterSpec
from kubeboot.pki import addresses

_HAPROXY_ROLES: Mapping[str, frozenset[Role]] = {
    "local": frozenset({"control_plane", "worker"}),
    "machines": frozenset({"load_balancer"}),
    "external": frozenset(),
}


def runs_haproxy(spec: ClusterSpec, role: Role) -> bool:
    """Return whether machines of this role run haproxy."""
    return role in _HAPROXY_ROLES[spec.load_balancer.mode]


def runs_keepalived(spec: ClusterSpec, role: Role) -> bool:
    """Return whether machines of this role run keepalived. The virtual IP's holder must run haproxy."""
    return spec.load_balancer.virtual_ip is not None and role != "worker" and runs_haproxy(spec, role)


def optional_images(spec: ClusterSpec) -> frozenset[str]:
    """Return the optional images that this cluster needs."""
    wanted = {
        "keepalived": spec.load_balancer.virtual_ip is not None,
        "kube-network-policies": spec.runs_policy_enforcer,
    }
    return frozenset(name for name, is_wanted in wanted.items() if is_wanted)


def unused_components(spec: ClusterSpec) -> frozenset[str]:
    """Return the default binaries and images that this cluster does not need."""
    networking = spec.networking
    other_networks = network_traits.COMPONENTS - networking.traits.components
    dns = () if spec.dns.managed else ("coredns",)
    return frozenset((*other_networks, *dns, *(() if networking.kube_proxy else ("kube-proxy",))))


def default_port(spec: ClusterSpec) -> int:
    """Return the endpoint's default port: haproxy's, or the API server's with an external load balancer."""
    external = spec.load_balancer.mode == "external"
    return spec.api_server.bind_port if external else spec.load_balancer.port


def control_plane_endpoint(spec: ClusterSpec, address: str) -> str:
    """Return HOST:PORT of the configured endpoint, else the virtual IP, else haproxy at this address."""
    host, port = addresses.split(
        spec.control_plane_endpoint or virtual_ip(spec) or address, default_port(spec)
    )
    return addresses.join(host, port)


def admin_endpoint(spec: ClusterSpec, address: str) -> str:
    """Return HOST:PORT for a control plane's admin.conf, which works even before a load balancer exists."""
    if spec.load_balancer.mode == "machines":
        return addresses.join(address, spec.api_server.bind_port)
    return control_plane_endpoint(spec, address)


def virtual_ip(spec: ClusterSpec) -> str:
    """Return the virtual IP, or an empty string if there is none."""
    return spec.load_balancer.virtual_ip.address if spec.load_balancer.virtual_ip else ""


def router_id(spec: ClusterSpec) -> int:
    """Return the configured VRRP router id, or else one that is unique for each address in a /24."""
    virtual_ip = spec.load_balancer.virtual_ip
    if virtual_ip is None:
        return 0
    return virtual_ip.router_id or int(ipaddress.ip_address(virtual_ip.address)) % 255 + 1


def worker_api_url(spec: ClusterSpec) -> str:
    """Return the API URL for a machine without an API server: its local haproxy, or else the endpoint."""
    if runs_haproxy(spec, "worker"):
        return addresses.url("127.0.0.1", spec.load_balancer.port)
    return f"https://{control_plane_endpoint(spec, '127.0.0.1')}"


def control_plane_api_urls(spec: ClusterSpec, own: str) -> tuple[str, ...]:
    """Return the API URLs for a control plane's kubelet: its `own` API server and any local haproxy.

    haproxy prefers that API server too, and uses another one while it is not ready.
    """
    haproxy = addresses.url("127.0.0.1", spec.load_balancer.port)
    return (own, haproxy) if runs_haproxy(spec, "control_plane") else (own,)
