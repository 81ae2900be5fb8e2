"""Checks that find, before the first change, everything that would stop the addition of IPv6."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from kubeboot.base import retries, waiting
from kubeboot.base.quoting import arg
from kubeboot.components.kubelet import version_change
from kubeboot.fleet.access import connect
from kubeboot.fleet.runs import network_change, staged_run
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import node_of
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.objects.cluster import without_images
from kubeboot.kube.objects.names import shortened
from kubeboot.operations.up.ipv6 import node_ranges
from kubeboot.pki import addresses
from kubeboot.preflight import address_ranges, kubelet_overrides, network
from kubeboot.preflight.model import Finding
from kubeboot.steps import connections

CHECKS = (
    network.ipv6,
    network.second_address,
    network.mtu,
    network.wireguard_ports,
    kubelet_overrides.node_address,
    *address_ranges.CHECKS,
)
OPEN = "open ICMPv6 and the cluster's ports for IPv6 between all machines"
_SECONDS = 3.0


def require_ready(run: FleetRun, tasks: Mapping[str, Task]) -> None:
    """Emit all findings. Raise PreflightFailed if there is an error."""
    network_change.require_no_errors(run, _find_problems(run, tasks))


def _find_problems(run: FleetRun, tasks: Mapping[str, Task]) -> Iterator[Finding]:
    yield from _find_in_cluster(run, tasks)
    yield from network_change.find_on_nodes(tasks, lambda task: _find_on_machine(run, task))
    if not run.factory.spec.open_firewall:  # otherwise this run may open the ports itself
        for name, text in find_unreachable(run, tasks).items():
            yield Finding("IPv6Unreachable", text, OPEN, host=name)


def _find_in_cluster(run: FleetRun, tasks: Mapping[str, Task]) -> Iterator[Finding]:
    cluster = staged_run.require_cluster(run)
    if not cluster.facts.spec.networking.traits.can_add_ipv6:
        yield Finding(
            "PodNetwork",
            "the pod network is not kubeboot's flannel, so kubeboot cannot add a second IP family to it",
            "remove the IPv6 ranges; with another pod network, only a new cluster can be dual-stack",
        )
    nodes = cluster.api.list("v1", "Node", keep=without_images)
    yield from network_change.find_missing_nodes(run, tasks, nodes, "get IPv6")
    if held := [str(node["metadata"]["name"]) for node in nodes if node["metadata"].get("finalizers")]:
        yield Finding(
            "NodeFinalizers",
            f"Node objects must be replaced without delay, but these have finalizers: {shortened(held)}",
            "stop the controller that sets the finalizers, and remove them with `kubectl edit node NAME`",
        )
    ranges = node_ranges.PodRanges.of(cluster.facts.spec)
    if len(nodes) > ranges.count:
        yield Finding(
            "CIDRFull",
            f"{ranges.cluster[1]} has pod CIDRs for {ranges.count} Nodes, but the cluster has {len(nodes)}",
            "choose a larger IPv6 range for pods; it cannot be changed later",
        )


def _find_on_machine(run: FleetRun, task: Task) -> tuple[Finding, ...]:
    """Check that the machine has a second address, from which it reaches the lead."""
    found = network_change.run_checks(run, task, CHECKS)
    if running := version_change.other_minor(task.plan, task.machine.host):
        version = run.factory.spec.kubernetes_version
        message = f"the kubelet runs {running}, and needs a drain to change to {version}"
        found += (
            Finding(
                "KubeletVersion",
                message,
                f"run `kubeboot upgrade apply {arg(version)}` first",
                host=task.name,
            ),
        )
    return found


def find_unreachable(run: FleetRun, tasks: Mapping[str, Task]) -> dict[str, str]:
    """Return the machines that cannot reach the lead's API server over IPv6, with the reasons."""
    lead = staged_run.require_cluster(run).lead.name
    address = node_of(tasks[lead]).ipv6_address if lead in tasks else ""
    if not address:
        return {}
    port = run.factory.spec.api_server.bind_port

    def dial(task: Task) -> waiting.NotYet | None:
        if error := connections.dial_error(task.machine.host, address, port, _SECONDS):
            return waiting.NotYet(
                f"{task.name} cannot reach {lead} at {addresses.join(address, port)}: {error}"
            )
        return None

    found, failed = connect.map_parallel(
        network_change.nodes(tasks),
        lambda task: waiting.poll(
            lambda: dial(task), f"{lead} over IPv6", retries.SHORT, interval=1.0, report=waiting.silently
        ),
    )
    silent = {name: each.state for name, each in found.items() if isinstance(each, waiting.Expired)}
    return silent | {name: f"IPv6 could not be checked: {error.message}" for name, error in failed.items()}
