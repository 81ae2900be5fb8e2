"""Checks that find, before the first change, what would stop the switch of the pod network."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from kubeboot.components.kubelet import serving
from kubeboot.components.network import flannel_backends
from kubeboot.fleet.runs import network_change, staged_run
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.objects import object_status
from kubeboot.kube.objects.cluster import without_images
from kubeboot.kube.objects.names import shortened
from kubeboot.preflight import kernel, network
from kubeboot.preflight.model import Finding, PreflightContext, on_member


@on_member("only")
def kubelet_address(context: PreflightContext) -> Iterator[Finding]:
    """Check that the kubelet can answer probes in both IP families."""
    bound = {each.address for each in context.host.listeners() if each.port == serving.PORT}
    if len(context.spec.networking.pod_ranges) > 1 and bound == {context.node.address}:
        yield Finding(
            "KubeletAddress",
            f"the kubelet listens only on {context.node.address}, so the IPv6 tunnel cannot be tested",
            "remove kubelet.address with `kubeboot up` first, and set it again after the switch",
        )


CHECKS = (
    kernel.modules,
    kernel.modules_off,
    kernel.modules_closed,
    network.vxlan_port,
    network.wireguard_ports,
    network.mtu,
    kubelet_address,
)


def require_ready(run: FleetRun, tasks: Mapping[str, Task], *, is_new: bool) -> None:
    """Raise PreflightFailed if a Node cannot switch. An unfinished switch may be why a Node is not Ready."""
    network_change.require_no_errors(run, _find_problems(run, tasks, is_new=is_new))


def _find_problems(run: FleetRun, tasks: Mapping[str, Task], *, is_new: bool) -> Iterator[Finding]:
    nodes = staged_run.require_cluster(run).api.list("v1", "Node", keep=without_images)
    change = f"switch to {flannel_backends.of(run.factory.spec).title}"
    yield from network_change.find_missing_nodes(run, tasks, nodes, change)
    ready = {node["metadata"]["name"] for node in nodes if object_status.is_ready(node)}
    broken = [
        name
        for name, task in tasks.items()
        if task.former_addresses or staged_run.node_of(task).name not in ready
    ]
    if broken and is_new:
        yield Finding(
            "NodesMissing",
            f"all Nodes must {change} together, but these are not Ready or have a new address: "
            f"{shortened(broken)}",
            "repair them first: run `kubeboot up` without changing networking.encryption",
        )
    yield from network_change.find_on_nodes(tasks, lambda task: network_change.run_checks(run, task, CHECKS))
