"""Weighs the entries in the list of load balancers, which a join token or any load balancer can write."""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.cluster.machine import endpoint_check
from kubeboot.components.etcd import local_member
from kubeboot.config import endpoint
from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.access import connect
from kubeboot.fleet.discovery.members import Member, Members, listed_addresses
from kubeboot.host.api import HostView


def find_hearsay(among: Iterable[Member], found: Members, spec: ClusterSpec, plane: HostView) -> set[Member]:
    """Return the load balancers that neither `up`, the settings nor an open port of their own confirm."""
    stored, virtual_ip = set(found.of_stored.values()), spec.load_balancer.virtual_ip
    configured = virtual_ip.peers if virtual_ip else ()
    configured += () if virtual_ip else (local_member.host_of(endpoint.worker_api_url(spec)),)
    entries = {
        each.addresses[0]: each
        for each in among
        if each.role == "load_balancer"
        and not (each.is_presumed or each in stored or each.addresses[0] in configured)
    }
    taken = {at for each in found.all if each.node and each.node.is_ready for at in each.addresses}
    taken |= {at for each in found.stored if each.name in found.of_stored for at in listed_addresses(each)}
    free = {at: at for at in entries if at not in taken and at != endpoint.virtual_ip(spec)}
    listens = connect.map_all(
        free, lambda at: endpoint_check.is_listening(plane, at, spec.load_balancer.port)
    )
    return {each for address, each in entries.items() if not listens.get(address)}
