"""Adds IPv6 to a running IPv4 cluster, before `up` does anything else."""

from __future__ import annotations

from kubeboot.base import errors
from kubeboot.cluster.machine import affiliation
from kubeboot.engine.events import Notice
from kubeboot.fleet.runs import network_change, staged_run
from kubeboot.fleet.runs.locking import locking
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.operations.up.ipv6 import begin, checks
from kubeboot.operations.up.ipv6.stages import ClusterIpv6

_FINAL = "adding IPv6 is permanent: the ranges {pods} and {services} cannot be removed or changed later"


def add(run: FleetRun) -> bool:
    """Add IPv6 stage by stage, resuming any earlier run. Return whether all machines are done.

    Raises before any change if the work could not be finished, or if the user does not confirm it.
    """
    record, is_new = begin.find_record(run), not begin.has_begun(run)
    spec = network_change.with_only(run, "pod_subnet", "service_subnet")
    tasks = staged_run.members(network_change.plan_tasks(run, spec))
    checks.require_ready(run, tasks)
    if is_new:
        _warn(run)
        if not run.options.confirm_ipv6(affiliation.describe(run.options.spec)):
            raise errors.UsageProblem(
                "adding IPv6 cannot be undone and was not confirmed; nothing was changed",
                hint="pass --yes to add IPv6, or remove the IPv6 ranges; `kubeboot plan` shows the stages",
            )
    addition = ClusterIpv6(run, tasks, record)
    with locking(run) as locks:
        return addition.run(addition.stages(), locks)


def preview(run: FleetRun) -> dict[str, Task]:
    """List the stages and return the tasks of all machines for a dry run. Raises like `add`."""
    tasks = network_change.plan_tasks(run, run.factory.spec)
    members = staged_run.members(tasks)
    checks.require_ready(run, members)
    _warn(run)
    addition = ClusterIpv6(run, members, begin.find_record(run))
    addition.list_stages(addition.stages())
    lead = tasks[run.lead.name]
    return {**tasks, lead.name: network_change.with_steps(lead, addition.range_plans(lead.on))}


def _warn(run: FleetRun) -> None:
    networking = run.factory.spec.networking
    text = _FINAL.format(pods=networking.pod_subnet, services=networking.service_subnet)
    run.runner.emit(Notice("warning", text))
