"""The stages that add IPv6 to a running IPv4 cluster, selected from the plans of `up`."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from kubeboot.components.network.flannel_routes import AnnouncesIpv6, KeepWireGuardPeers, LearnIpv6Ranges
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER
from kubeboot.kube.records.ipv6_record import Ipv6Addition
from kubeboot.operations.up.ipv6.node_ranges import AddRange, PodRanges, TakenRanges
from kubeboot.plans import parts, upgrade
from kubeboot.steps import waits
from kubeboot.steps.change_record import RecordChange

COMMAND = "up"


def plan_record(host: str, record: Ipv6Addition) -> Plan:
    """Record that IPv6 is being added or has been added."""
    step = RecordChange(id="ipv6/record", title="Record the addition of IPv6", on=CLUSTER, record=record)
    return Plan(COMMAND, record.sentence, (step,), {host: "control_plane"})


def plan_machine(plan: Plan) -> Plan:
    """Change everything on the machine, and nothing that all Nodes share."""
    return plan.only(lambda step: not parts.is_cluster_object(step))


def plan_range(host: str, node: str, ranges: PodRanges, taken: TakenRanges) -> Plan:
    """Give a Node its IPv6 range, from a control plane."""
    step = AddRange(
        id=f"ipv6/range-{node}",
        title=f"Assign an IPv6 pod range to {node}",
        on=host,
        node=node,
        ranges=ranges,
        taken=taken,
    )
    return Plan(COMMAND, f"{node}: assign an IPv6 pod range", (step,), {host: "control_plane"})


def plan_peers(host: str) -> Plan:
    """Keep the WireGuard peers connected while only some of them have IPv6."""
    step = KeepWireGuardPeers(id="ipv6/peers", title="Tell flannel the Nodes' IPv6 addresses", on=CLUSTER)
    return Plan(COMMAND, "publish the Nodes' IPv6 addresses", (step,), {host: "control_plane"})


def plan_cluster_objects(plan: Plan) -> Plan:
    """Change flannel, kube-proxy and the cluster's settings."""
    changed = upgrade.plan_cluster_objects(plan)
    announced = waits.Await(
        id="ipv6/announced",
        title="Wait for flannel's IPv6 addresses",
        on=CLUSTER,
        requires=frozenset({"upgrade/addons"}),
        condition=AnnouncesIpv6(),
    )
    return dataclasses.replace(changed, command=COMMAND, steps=(*changed.steps, announced))


def plan_routes(host: str, node: str, role: str, ranges: Mapping[str, tuple[str, ...]]) -> Plan:
    """Update flannel with the IPv6 ranges of all Nodes."""
    step = LearnIpv6Ranges(
        id="ipv6/routes",
        title="Update flannel with the IPv6 ranges of all Nodes",
        on=host,
        node=node,
        ranges=ranges,
    )
    return Plan(COMMAND, f"{node}: add routes to all pods", (step,), {host: role})
