"""Opens the pod network of a new machine early, so that its first pods do not start one after another.

A plan keeps its usual order unless the shorter one is certainly right for the cluster and the machine.
"""

from __future__ import annotations

import dataclasses
import ipaddress
from collections.abc import Collection, Mapping

from kubeboot.components.cluster import cluster_description
from kubeboot.components.control_plane import control_plane_pods
from kubeboot.components.network import (
    api_shortcut,
    flannel,
    kube_proxy,
    packet_rules,
    pod_gate,
    pod_network,
    restricted_ports,
)
from kubeboot.config import node_cidrs
from kubeboot.config.node import NodeSettings
from kubeboot.config.patches import user_patches
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Step
from kubeboot.plans import step_order
from kubeboot.steps import waits

_ALLOCATION_FLAGS = frozenset(
    {"allocate-node-cidrs", "cidr-allocator-type", "cluster-cidr", "controllers", "service-cluster-ip-range"}
)
"""With these flags of the controller manager, the first Node may get another range."""
_BEFORE_PODS = frozenset({restricted_ports.SERVICE_STEP, packet_rules.SERVICE_STEP, "node/cni-enabled"})
"""The steps that protect pods, now and after a reboot."""
_FILE_CHECKS = frozenset({"node/cni-config", "node/mtu"})


def first_range(spec: ClusterSpec) -> str | None:
    """Return the IPv4 range that the first Node of an empty cluster gets, or None if that is uncertain."""
    ranges, length = spec.networking.pod_ranges, node_cidrs.node_prefix_length(spec, 4)
    flags = {argument.name for argument in spec.controller_manager.extra_args}
    is_customized = flags & _ALLOCATION_FLAGS or user_patches.for_target(spec, "kube-controller-manager")
    if len(ranges) != 1 or ":" in ranges[0] or length is None or is_customized:
        return None
    network = ipaddress.ip_network(ranges[0])
    return f"{network[0]}/{length}" if length >= network.prefixlen else None


def for_first_machine(plan: Plan, spec: ClusterSpec, node: NodeSettings) -> Plan:
    """Write flannel's files before the kubelet starts, so that CoreDNS starts together with kube-proxy.

    The machine must have no etcd data. An external etcd may already have Nodes.
    """
    pod_range = first_range(spec)
    if not (_is_standard(plan, spec, node) and pod_range and spec.dns.managed) or spec.etcd.external:
        return plan
    opened = dataclasses.replace(
        flannel.open_step(flannel.OpenPodNetwork, spec, node),
        requires=frozenset({"trees/", cluster_description.STEP_ID}),
        pod_range=pod_range,
    )
    # The controller manager skips a range that it fails to store. This step then resets the pod network.
    confirmed = dataclasses.replace(
        next(step for step in plan.steps if step.id == "node/registered"),
        id="node/first-range",
        title=f"Check that {node.name} has the pod range {pod_range}",
        requires=frozenset({"network/pod-cidr", "node/mark"}),
    )
    plan = _insert(plan, "node/ready", (confirmed,), {"node/ready": {confirmed.id}})
    order: Mapping[str, Collection[str]] = {
        opened.id: _FILE_CHECKS,
        step_order.KUBELET: {opened.id},
        control_plane_pods.SCHEDULER: {api_shortcut.ADDED, *_BEFORE_PODS},
        api_shortcut.REMOVED: {api_shortcut.ADDED},
        "token/bootstrap": {"node/registered"},  # A machine that waits to join must not be the first Node.
    }
    return _insert(plan, step_order.KUBELET, (api_shortcut.step(spec, node), opened), order)


def without_former_range(plan: Plan, node: NodeSettings) -> Plan:
    """Discard the files that an unfinished `init` wrote for a range that the Node will no longer get."""
    discard = pod_network.DiscardUnusedFiles(
        id="network/former-range",
        title="Remove flannel's files for a former pod range",
        on=node.name,
        requires=frozenset({"trees/"}),
    )
    later = (*_FILE_CHECKS, "control-plane/kube-controller-manager", flannel.FIRST_PODS)
    return _insert(plan, step_order.KUBELET, (discard,), dict.fromkeys(later, (discard.id,)))


def for_new_worker(plan: Plan, spec: ClusterSpec, node: NodeSettings) -> Plan:
    """Let the Node become Ready while flannel starts. Its pods wait at the gate of `pod_gate`.

    As on any Node, they do not wait for kube-proxy.
    """
    if not _is_standard(plan, spec, node) or node.has_selinux:
        return plan
    assigned = waits.Await(
        id="node/pod-cidr",
        title=f"Wait for {node.name} to be assigned a pod CIDR",
        on=node.name,
        requires=frozenset({"node/registered"}),
        condition=waits.NodeHasPodCidr(node.name, waits.NodeReady.deadline),
    )
    gate = dataclasses.replace(
        flannel.open_step(pod_gate.OpenBehindGate, spec, node),
        requires=frozenset({assigned.id}) | (_BEFORE_PODS & step_order.ids(plan.steps)),
        tables=tuple(
            table for program, table in packet_rules.tables(spec).items() if program != "kube-proxy"
        ),
    )
    return _insert(plan, "node/ready", (assigned, gate), {"node/ready": {gate.id}})


def _is_standard(plan: Plan, spec: ClusterSpec, node: NodeSettings) -> bool:
    """Return whether the whole plan runs, with kubeboot's own runtime and default IPv4 network."""
    networking = spec.networking
    return (
        networking.has_flannel
        and flannel.can_open_early(spec, node)
        and networking.kube_proxy
        and kube_proxy.mode(spec) == "nftables"
        and not flannel.uses_iptables(spec)
        and not (plan.skipped or node.cri_socket or node.keeps_containerd or ":" in node.address)
    )


def _insert(plan: Plan, before: str, added: tuple[Step, ...], after: Mapping[str, Collection[str]]) -> Plan:
    """Add or replace steps, list them before another one, and extend the `after` of steps by their id."""
    replaced = step_order.ids(added)
    steps = [step for step in plan.steps if step.id not in replaced]
    place = next((index for index, step in enumerate(steps) if step.id == before), len(steps))
    steps[place:place] = added
    known = step_order.ids(steps)
    for index, step in enumerate(steps):
        if step.id in after:
            steps[index] = dataclasses.replace(step, after=step.after | known.intersection(after[step.id]))
    return dataclasses.replace(plan, steps=tuple(steps))
