"""`kubeboot preflight` on this machine."""

from __future__ import annotations

import os

from kubeboot.cluster.machine import membership
from kubeboot.cluster.setup import endpoint_network, preflight
from kubeboot.components.cluster import foreign_cluster
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.local import LocalView
from kubeboot.operations.setup import member_settings
from kubeboot.plans import node_settings
from kubeboot.preflight import checks
from kubeboot.preflight.model import Finding, PreflightContext


def run_preflight(spec: ClusterSpec, ignored: frozenset[str]) -> tuple[tuple[Finding, ...], int]:
    """Run `kubeboot preflight`, and return the findings and the number of checks."""
    host = LocalView()
    facts = host.facts()
    if preflight.lacks_ip(facts):
        selected = checks.CHECKS_WITHOUT_ADDRESS
        context = preflight.without_address(spec, "control_plane", facts, host)
        return preflight.run_selected(context, selected, ignored), len(selected)
    member = membership.find(host) if facts.uid == 0 and foreign_cluster.was_set_up(host) else None
    if member is None:
        address = endpoint_network.find_address(spec, host, facts)
        node, selected = node_settings.derive(spec, facts, "control_plane", address), checks.CHECKS
    else:
        stored = member_settings.read_stored(host, member)
        resolved, node = member_settings.resolve(spec, stored, member, host, facts)
        # The stored setting would hide a firewall that has been closed again since it was opened.
        spec = resolved.model_copy(update={"open_firewall": spec.open_firewall})
        selected = checks.CHECKS if stored else checks.CHECKS_WITHOUT_SETTINGS
    context = PreflightContext(spec, node, facts, host, environ=os.environ, is_diagnosis=True)
    return preflight.run_selected(context, selected, ignored), len(selected)
