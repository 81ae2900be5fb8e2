"""What the staged parts of `up` share: the addition of IPv6, and the switch of the pod network's backend."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from kubeboot.cluster.setup import preflight
from kubeboot.config import existing_cluster
from kubeboot.config.node import NODE_ROLES
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.fleet.access import connect
from kubeboot.fleet.runs import staged_run
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.staged_run import node_of
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects.names import shortened
from kubeboot.preflight import checks
from kubeboot.preflight.model import Check, Finding, PreflightContext


def with_only(run: FleetRun, *fields: str) -> ClusterSpec:
    """Return the cluster's configuration with the requested values of these fields of `networking`.

    Other changes are applied later, so that a failed stage has only one possible cause.
    """
    wanted, spec = run.options.spec, staged_run.require_cluster(run).facts.spec
    spec = existing_cluster.with_networking(
        spec, **{name: getattr(wanted.networking, name) for name in fields}
    )
    return spec.model_copy(update={name: getattr(wanted, name) for name in staged_run.KEPT})


def plan_tasks(run: FleetRun, spec: ClusterSpec) -> dict[str, Task]:
    """Connect to all machines, and return the task that applies this configuration to each."""
    run.connect_pending()
    staged_run.use_spec(run, spec)
    cluster = staged_run.require_cluster(run)
    return run.plan_machines(cluster, run.plan_etcd_machines(cluster))


def nodes(tasks: Mapping[str, Task]) -> dict[str, Task]:
    """Return the tasks of the machines that run pods."""
    return {name: task for name, task in tasks.items() if task.machine.role in NODE_ROLES}


def with_steps(task: Task, plans: Iterable[Plan]) -> Task:
    """Add the steps of these stages to a task, for a dry run."""
    steps = (*task.plan.steps, *(step for plan in plans for step in plan.steps))
    return dataclasses.replace(task, plan=dataclasses.replace(task.plan, steps=steps))


def require_no_errors(run: FleetRun, findings: Iterable[Finding]) -> None:
    """Emit all findings. Raise PreflightFailed if there is an error."""
    found = tuple(checks.with_level(each, run.factory.ignored) for each in findings)
    preflight.raise_for_findings(found, run.runner.emit, emit_errors=False)


def find_missing_nodes(
    run: FleetRun, tasks: Mapping[str, Task], listed: Iterable[Object], change: str
) -> Iterator[Finding]:
    """Report the Nodes that this run cannot change. `change` says what they must do: `get IPv6`."""
    known = {node_of(task).name for task in tasks.values() if run.results.is_good(task.name)}
    if missing := [name for node in listed if (name := str(node["metadata"]["name"])) not in known]:
        yield Finding(
            "NodesMissing",
            f"all Nodes must {change} together, but {shortened(missing)} cannot be changed now "
            "(unreachable, not in the inventory, or excluded by --limit)",
            "start these machines and put them into the inventory, or remove them from the cluster first",
        )


def find_on_nodes(tasks: Mapping[str, Task], find: Callable[[Task], Sequence[Finding]]) -> Iterator[Finding]:
    """Check the machines of all Nodes in parallel."""
    found, failed = connect.map_parallel(nodes(tasks), find)
    for name, problems in found.items():
        for each in problems:  # errors are printed in one list, without their machines
            yield (
                dataclasses.replace(each, message=f"{name}: {each.message}")
                if each.level == "error"
                else each
            )
    for name, error in failed.items():
        yield Finding("Unchecked", error.message, error.hint or "start the machine", host=name)


def run_checks(run: FleetRun, task: Task, selected: Sequence[Check]) -> tuple[Finding, ...]:
    """Run some preflight checks on a member, with the configuration that it will get."""
    machine, others = task.machine, staged_run.require_cluster(run).surroundings
    context = PreflightContext(
        run.factory.spec, node_of(task), machine.facts, machine.view(), is_managed=True, cluster=others
    )
    return checks.run_checks(context, selected, run.factory.ignored)
