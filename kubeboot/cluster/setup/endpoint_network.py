"""Finds a machine's address before there is a cluster to join.

A joining machine uses the address from which it reaches the endpoint. The first machine must follow the same
rule, because providers drop pod traffic between their private and their public network.
"""

from __future__ import annotations

from kubeboot.config import endpoint
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.host.model import Facts
from kubeboot.pki import addresses
from kubeboot.plans import node_settings


def find_address(
    spec: ClusterSpec, host: HostView, facts: Facts, *, requested: ClusterSpec | None = None
) -> str | None:
    """Return the address that faces the virtual IP or else the endpoint; None if the default applies.

    `requested`: settings that will override those in `spec`.
    """
    specs = (requested or spec, spec)
    endpoints = (addresses.split(each.control_plane_endpoint or "", 0)[0] for each in specs)
    target = next(filter(None, (*map(endpoint.virtual_ip, specs), *endpoints)), None)
    if target is None or spec.node.advertise_address:
        return None
    try:
        source = host.route_source(target)
    except CommandFailed:  # Preflight reports an endpoint that cannot be reached.
        return None
    return node_settings.outside_default_network(spec, facts, source) if source else None
