"""Checks that find, before the first change, everything that would stop the addition of IPv6."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from kubeboot.actions.setup import preflight
from kubeboot.components.kubelet import version_change
from kubeboot.components.network import node_ranges
from kubeboot.fleet.access import connect
from kubeboot.fleet.runs import staged_run
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import node_of
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.objects.cluster import without_images
from kubeboot.kube.objects.names import shortened
from kubeboot.pki import addresses
from kubeboot.preflight import address_ranges, checks, network
from kubeboot.preflight.model import Finding, PreflightContext

CHECKS = (network.ipv6, network.second_address, network.mtu, network.wireguard_ports, *address_ranges.CHECKS)
OPEN = "open ICMPv6 and the cluster's ports for IPv6 between all machines"
_SECONDS = 3.0


def require_ready(run: FleetRun, tasks: Mapping[str, Task]) -> None:
    """Emit all findings. Raise PreflightFailed if there is an error."""
    found = tuple(checks.with_level(each, run.factory.ignored) for each in _find_problems(run, tasks))
    preflight.raise_for_findings(found, run.runner.emit, emit_errors=False)


def _find_problems(run: FleetRun, tasks: Mapping[str, Task]) -> Iterator[Finding]:
    yield from _find_in_cluster(run, tasks)
    nodes = {name: task for name, task in tasks.items() if task.machine.role in ("control_plane", "worker")}
    found, failed = connect.map_parallel(nodes, lambda task: _find_on_machine(run, task))
    for problems in found.values():
        yield from problems
    for name, error in failed.items():
        yield Finding("Unchecked", error.message, error.hint or "start the machine", host=name)
    if not run.factory.spec.open_firewall:  # otherwise this run may open the ports itself
        for name, text in find_unreachable(run, tasks).items():
            yield Finding("IPv6Unreachable", text, OPEN, host=name)


def _find_in_cluster(run: FleetRun, tasks: Mapping[str, Task]) -> Iterator[Finding]:
    cluster = staged_run.require_cluster(run)
    if not cluster.facts.spec.networking.has_flannel:
        yield Finding(
            "PodNetwork",
            "the pod network is not kubeboot's flannel, so kubeboot cannot add a second IP family to it",
            "remove the IPv6 ranges; with another pod network, only a new cluster can be dual-stack",
        )
    nodes = cluster.api.list("v1", "Node", keep=without_images)
    known = {node_of(task).name for task in tasks.values() if run.results.is_good(task.name)}
    if missing := [name for node in nodes if (name := str(node["metadata"]["name"])) not in known]:
        yield Finding(
            "NodesMissing",
            f"all Nodes must get IPv6 together, but {shortened(missing)} cannot be changed now "
            "(unreachable, not in the inventory, or excluded by --limit)",
            "start these machines and put them into the inventory, or remove them from the cluster first",
        )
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
    """Check that the machine has a second address, from which it reaches the primary control plane."""
    cluster, node = staged_run.require_cluster(run), node_of(task)
    machine = task.machine
    context = PreflightContext(
        run.factory.spec, node, machine.facts, machine.view(), is_managed=True, cluster=cluster.surroundings
    )
    found = checks.run_checks(context, CHECKS, run.factory.ignored)
    if running := version_change.other_minor(task.plan, machine.host):
        version = run.factory.spec.kubernetes_version
        message = f"the kubelet runs {running}, and needs a drain to change to {version}"
        found += (
            Finding(
                "KubeletVersion", message, f"run `kubeboot upgrade apply {version}` first", host=task.name
            ),
        )
    return found


def find_unreachable(run: FleetRun, tasks: Mapping[str, Task]) -> dict[str, str]:
    """Return the machines that cannot reach the primary's API server over IPv6, with the reasons."""
    lead = staged_run.require_cluster(run).lead.name
    address = node_of(tasks[lead]).ipv6_address if lead in tasks else ""
    if not address:
        return {}
    port = run.factory.spec.api_server.bind_port

    def problem(task: Task) -> str:
        try:
            task.machine.host.dial(address, port, _SECONDS).close()
        except OSError as error:
            return f"{task.name} cannot reach {lead} at {addresses.join(address, port)}: {error}"
        return ""

    nodes = {name: task for name, task in tasks.items() if task.machine.role in ("control_plane", "worker")}
    found, _ = connect.map_parallel(nodes, problem)
    return {name: text for name, text in found.items() if text}
