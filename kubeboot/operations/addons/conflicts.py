"""Keeps `kubeboot addon enable` from taking an address or a port that is already in use."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator, Mapping, Sequence

from kubeboot.base import errors
from kubeboot.cluster.machine import membership
from kubeboot.config.addon_addresses import GATEWAY, METALLB, Options, uses_node_addresses
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.engine.step import View
from kubeboot.host.api import HostView
from kubeboot.host.model import Listener
from kubeboot.host.no_machine import NO_MACHINE
from kubeboot.kube.objects import cluster
from kubeboot.kube.objects.names import shortened
from kubeboot.preflight import addon_addresses
from kubeboot.preflight.model import Finding

ReadListeners = Callable[[frozenset[str]], Mapping[str, Sequence[Listener]]]
"""Returns the listening sockets of those of the named Nodes that it can reach."""


def require_none(
    name: str, spec: ClusterSpec, existing: ClusterSpec, view: View, remote: ReadListeners | None, emit: Emit
) -> None:
    """Raise PreflightFailed if the addon's options cause a conflict that the cluster does not have yet."""
    options, former = spec.addons[name], existing.addons.get(name, {})
    if name == METALLB:
        findings = _pool(options, former, spec, view)
    elif name == GATEWAY and uses_node_addresses(options):
        findings = _ports(options, former, view, remote)
    else:
        return
    for finding in findings:
        if finding.level == "error":
            message = f"{finding.message}; nothing was changed"
            raise errors.PreflightFailed(message, hint=finding.hint, reason="KB_ADDON")
        emit(Notice("warning", f"{finding.message}; {finding.hint}"))


def _pool(options: Options, former: Options, spec: ClusterSpec, view: View) -> Iterator[Finding]:
    nodes, facts = cluster.read_nodes(view.api), None if view.host is NO_MACHINE else view.host.facts()
    findings = addon_addresses.pool_conflicts(options, spec, nodes, facts, is_alone=len(nodes) == 1)
    return addon_addresses.tolerate_existing(findings, former, spec, nodes)


def _ports(options: Options, former: Options, view: View, remote: ReadListeners | None) -> Iterator[Finding]:
    new = addon_addresses.gateway_nodes(options, view.api) - addon_addresses.gateway_nodes(former, view.api)
    if not new:
        return
    yield from addon_addresses.host_port_conflicts(view.api, new)
    listeners = remote(new) if remote else _local_listeners(view.host)
    for node in sorted(new):
        for finding in addon_addresses.listener_conflicts(listeners.get(node, ())):
            yield dataclasses.replace(finding, message=f"on {node}, {finding.message}")
    if unchecked := shortened(sorted(new - set(listeners))):
        message = f"without SSH access, ports 80 and 443 of {unchecked} cannot be checked in advance"
        hint = "a process that uses one keeps it, and the health check reports that"
        yield Finding("Unchecked-gateway_ports", message, hint, "warning")


def _local_listeners(host: HostView) -> Mapping[str, Sequence[Listener]]:
    member = None if host is NO_MACHINE else membership.find(host)
    return {member.node: host.listeners()} if member and member.node else {}
