"""The dedicated load balancers of versions before 1.2, which did not register in their cluster."""

from __future__ import annotations

from collections.abc import Callable, Container

from kubeboot.config import endpoint
from kubeboot.config.node import Role
from kubeboot.config.spec import ClusterSpec
from kubeboot.inventory import model
from kubeboot.kube.clients.api import ApiAccessDenied, ApiView
from kubeboot.kube.records import load_balancers
from kubeboot.kube.records.load_balancers import Entry
from kubeboot.pki import addresses

NOT_PERMITTED = (
    "the cluster does not let load balancers register yet, so fleet commands may overlook this one; repeat "
    "`kubeboot up` or `kubeboot init` with this version of kubeboot, and then this command"
)


def read_if_permitted(api: ApiView) -> tuple[Entry, ...] | None:
    """Return None if access is denied, as it is to the machines of a cluster that has not been updated."""
    try:
        return load_balancers.read(api)
    except ApiAccessDenied:
        return None


def unregistered(text: str, spec: ClusterSpec) -> Entry | None:
    """Return the entry for a name or address that may be such a load balancer."""
    if not (endpoint.runs_haproxy(spec, "load_balancer") and model.is_name(text)):
        return None
    return Entry(text, text if addresses.is_ip(text) else "")


def presume(
    spec: ClusterSpec, roles: Container[Role], accounted: Container[str], listens: Callable[[str, int], bool]
) -> dict[str, tuple[str, ...]]:
    """Return the addresses of the load balancers that the settings lead to, by name.

    `roles` are those of the known members. `accounted` has their addresses, and those of removed ones.
    """
    if not (endpoint.runs_haproxy(spec, "load_balancer") and spec.control_plane_endpoint):
        return {}
    host, port = addresses.split(spec.control_plane_endpoint, endpoint.default_port(spec))
    virtual_ip = spec.load_balancer.virtual_ip
    hosts = virtual_ip.peers if virtual_ip else (host,) if addresses.is_ip(host) else ()
    found: dict[str, tuple[str, ...]] = {each: (each,) for each in hosts}
    if not found and "load_balancer" not in roles:
        found = {host: ()}
    found = {name: own for name, own in found.items() if name not in accounted}
    return found if not found or "worker" in roles or listens(host, port) else {}
