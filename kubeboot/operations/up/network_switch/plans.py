"""The plans of the stages that switch a running cluster between VXLAN and WireGuard."""

from __future__ import annotations

import dataclasses

from kubeboot.components.network import backend_switch, firewall, flannel_backends, kube_proxy
from kubeboot.components.network.backend_switch import Handover
from kubeboot.components.network.flannel_backends import WIREGUARD, Backend
from kubeboot.components.network.former_backend import DeleteFormerDevices
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER, Part, Step
from kubeboot.kube.records.network_switch_record import NetworkSwitch
from kubeboot.plans import parts, upgrade
from kubeboot.steps import waits
from kubeboot.steps.change_record import RecordChange

COMMAND = "up"
_FOR_VXLAN = ("kernel/module-", "kernel/sysctl-")
_FOR_WIREGUARD = ("trees/", "kernel/", "ports/", "runtime/forwarding", "node/mtu")
"""On the way back, the key and the lower MTU are needed until the end."""


def plan_record(host: str, record: NetworkSwitch) -> Plan:
    """Record that the switch has begun or has finished."""
    step = RecordChange(id="switch/record", title="Record the network switch", on=CLUSTER, record=record)
    return Plan(COMMAND, record.sentence, (step,), {host: "control_plane"})


def plan_machine(plan: Plan, backend: Backend) -> Plan:
    """Select what flannel needs on a machine before it starts with this backend."""
    wanted = _FOR_WIREGUARD if backend is WIREGUARD else _FOR_VXLAN
    return plan.only(lambda step: step.id.startswith(wanted) or parts.part_of(step) is Part.PREPARATION)


def plan_firewall(spec: ClusterSpec, node: NodeSettings, *, both_backends: bool) -> Plan:
    """Open the machine's firewalls for both backends, or only for the cluster's."""
    return _plan(
        node, "update the firewalls", *firewall.opening_steps(spec, node, both_backends=both_backends)
    )


def plan_rules(spec: ClusterSpec, node: NodeSettings, part: Handover) -> Plan:
    """Make the Node's traffic independent of what flannel does next."""
    keep = backend_switch.KeepConnections(
        id="switch/keep-connections",
        title="Let new connections outlast the switch",
        on=node.name,
        handover=part,
        address=node.address,
        mark=kube_proxy.masquerade_mark(spec),
    )
    rules = backend_switch.AddRules(
        id="switch/rules", title="Add temporary routing rules", on=node.name, handover=part
    )
    hold = backend_switch.HoldTraffic(
        id="switch/hold",
        title="Keep traffic on WireGuard until VXLAN is tested",
        on=node.name,
        requires=frozenset({rules.id}),
        handover=part,
    )
    return _plan(node, "add temporary rules", keep, rules, *(() if part.backend is WIREGUARD else (hold,)))


def plan_flannel(plan: Plan, backend: Backend) -> Plan:
    """Change flannel and the cluster's settings.

    Other addons come later, because a Node that has rebooted may be cut off until the switch has finished.
    """
    changed = upgrade.plan_cluster_objects(plan).only(
        lambda step: step.id.startswith(("network/", "cluster/", "upgrade/"))
    )
    announced = waits.Await(
        id="switch/announced",
        title=f"Wait for {backend.title} on every Node",
        on=CLUSTER,
        requires=frozenset({"upgrade/addons"}),
        condition=backend_switch.Announced(backend),
    )
    return dataclasses.replace(changed, command=COMMAND, steps=(*changed.steps, announced))


def plan_probes(node: NodeSettings, part: Handover) -> Plan:
    """Send probes through the new backend, once flannel has set it up."""
    restore = backend_switch.RestoreRoutes(
        id="switch/restore-routes", title="Check WireGuard's routes", on=node.name, handover=part
    )
    restored = (restore,) if part.backend is WIREGUARD else ()
    routed = waits.Await(
        id="switch/new-routes",
        title="Wait for flannel's routes",
        on=node.name,
        requires=frozenset(step.id for step in restored),
        condition=backend_switch.HasRoutes(part),
    )
    probes = backend_switch.RouteProbes(
        id="switch/probe-routes",
        title=f"Route probes through {part.backend.title}",
        on=node.name,
        requires=frozenset({routed.id}),
        handover=part,
    )
    return _plan(node, "prepare the probes", *restored, routed, probes)


def plan_traffic(node: NodeSettings, part: Handover) -> Plan:
    """Send all pod traffic through the new backend."""
    step = backend_switch.DeleteFormerRoutes(
        id="switch/former-routes",
        title=f"Route pod traffic through {part.backend.title}",
        on=node.name,
        handover=part,
    )
    return _plan(node, "move the pod traffic", step)


def plan_cleanup(node: NodeSettings, part: Handover) -> Plan:
    """Delete the former backend's devices and the temporary rules."""
    devices = DeleteFormerDevices(
        id="switch/former-devices",
        title=f"Delete the {flannel_backends.other(part.backend).title} devices",
        on=node.name,
        backend=part.backend,
    )
    rules = backend_switch.RemoveRules(
        id="switch/remove-rules",
        title="Remove the temporary rules",
        on=node.name,
        requires=frozenset({devices.id}),
    )
    return _plan(node, "clean up", devices, rules)


def _plan(node: NodeSettings, title: str, *steps: Step) -> Plan:
    return Plan(COMMAND, f"{node.name}: {title}", steps, {node.name: node.role})
