"""What would stop the addition of IPv6 half-way: found before the first change, all at once."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from kubeboot.actions.setup import preflight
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

CHECKS = (network.ipv6, network.second_address, *address_ranges.CHECKS)
OPEN = "open ICMPv6 and the cluster's ports for IPv6 between all machines"
_SECONDS = 3.0


def require_ready(run: FleetRun, tasks: Mapping[str, Task]) -> None:
    """Emit all findings; PreflightFailed if there is an error."""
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
    if not run.factory.spec.open_firewall:  # else this run may open the way
        for name, text in find_unreachable(run, tasks).items():
            yield Finding("IPv6Unreachable", text, OPEN, host=name)


def _find_in_cluster(run: FleetRun, tasks: Mapping[str, Task]) -> Iterator[Finding]:
    cluster = staged_run.require_cluster(run)
    if not cluster.facts.spec.networking.has_flannel:
        yield Finding(
            "PodNetwork",
            "the pod network is not kubeboot's flannel, and kubeboot cannot give it a second IP family",
            "leave the IPv6 ranges out; only a new cluster can have both with another pod network",
        )
    nodes = cluster.api.list("v1", "Node", keep=without_images)
    known = {node_of(task).name for task in tasks.values() if run.results.is_good(task.name)}
    if missing := [name for node in nodes if (name := str(node["metadata"]["name"])) not in known]:
        yield Finding(
            "NodesMissing",
            f"all Nodes get IPv6 together, and {shortened(missing)} cannot be changed now: not reachable, "
            "not in the inventory, or left out by --limit",
            "start these machines and put them into the inventory, or remove them from the cluster first",
        )
    if held := [str(node["metadata"]["name"]) for node in nodes if node["metadata"].get("finalizers")]:
        yield Finding(
            "NodeFinalizers",
            f"the objects of {shortened(held)} have finalizers, and must be replaced at once",
            "stop the controller that sets them, and remove them: kubectl edit node NAME",
        )
    ranges = node_ranges.PodRanges.of(cluster.facts.spec)
    if len(nodes) > ranges.count:
        yield Finding(
            "CIDRFull",
            f"{ranges.cluster[1]} has ranges for {ranges.count} Nodes, and the cluster has {len(nodes)}",
            "choose a larger IPv6 range for pods: it cannot be changed later",
        )


def _find_on_machine(run: FleetRun, task: Task) -> tuple[Finding, ...]:
    """Whether it has a second address, by which it reaches the lead."""
    cluster, node = staged_run.require_cluster(run), node_of(task)
    machine = task.machine
    context = PreflightContext(
        run.factory.spec, node, machine.facts, machine.view(), is_managed=True, cluster=cluster.surroundings
    )
    return checks.run_checks(context, CHECKS, run.factory.ignored)


def find_unreachable(run: FleetRun, tasks: Mapping[str, Task]) -> dict[str, str]:
    """Machines that do not reach the lead's API server over IPv6, and why."""
    lead = staged_run.require_cluster(run).lead.name
    address = node_of(tasks[lead]).ipv6_address if lead in tasks else ""
    if not address:
        return {}
    port = run.factory.spec.api_server.bind_port

    def problem(task: Task) -> str:
        try:
            task.machine.host.dial(address, port, _SECONDS).close()
        except OSError as error:
            return f"{task.name} does not reach {lead} at {addresses.join(address, port)}: {error}"
        return ""

    nodes = {name: task for name, task in tasks.items() if task.machine.role in ("control_plane", "worker")}
    found, _ = connect.map_parallel(nodes, problem)
    return {name: text for name, text in found.items() if text}
