"""Keeps `kubeboot addon enable` from taking an address or a port that is already in use."""

from __future__ import annotations

from collections.abc import Iterator

from kubeboot import errors
from kubeboot.actions.machine import membership
from kubeboot.config.addon_addresses import GATEWAY, METALLB, uses_node_addresses
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.engine.step import View
from kubeboot.host.no_machine import NO_MACHINE
from kubeboot.kube.objects import cluster
from kubeboot.preflight import addon_addresses
from kubeboot.preflight.model import Finding


def require_none(name: str, spec: ClusterSpec, existing: ClusterSpec, view: View, emit: Emit) -> None:
    """Raise PreflightFailed if the addon's options cause a conflict. An existing conflict is a warning."""
    findings = tuple(_find(name, spec, view))
    known = tuple(_find(name, existing, view)) if findings and name in existing.addons else ()
    for finding in findings:
        if finding.level == "error" and finding not in known:
            message = f"{finding.message}: nothing was changed"
            raise errors.PreflightFailed(message, hint=finding.hint, reason="KB_ADDON")
        emit(Notice("warning", f"{finding.message}; {finding.hint}"))


def _find(name: str, spec: ClusterSpec, view: View) -> Iterator[Finding]:
    options, is_local = spec.addons[name], view.host is not NO_MACHINE
    if name == METALLB:
        nodes, facts = cluster.list_nodes(view.api), view.host.facts() if is_local else None
        yield from addon_addresses.pool_conflicts(options, spec, nodes, facts, is_alone=len(nodes) == 1)
    elif name == GATEWAY and uses_node_addresses(options):
        selected = addon_addresses.gateway_nodes(options, view.api)
        yield from addon_addresses.host_port_conflicts(view.api, selected)
        member = membership.find(view.host) if is_local else None
        if member and member.node in selected:
            yield from addon_addresses.listener_conflicts(view.host)
