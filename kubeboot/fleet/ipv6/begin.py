"""Decides whether `up` must add IPv6 to a cluster, and plans its machines with both IP families."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.runs import staged_run
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.records.change_record import started_now
from kubeboot.kube.records.ipv6_record import Ipv6Addition
from kubeboot.plans import etcd_plans


def is_wanted(run: FleetRun) -> bool:
    """Return whether the configuration adds IPv6 to an IPv4 cluster, or an earlier run is unfinished."""
    if run.cluster is None:
        return False
    wanted, current = run.options.spec.networking, run.cluster.facts.spec.networking
    return has_begun(run) or len(wanted.pod_ranges) > len(current.pod_ranges)


def has_begun(run: FleetRun) -> bool:
    """Return whether an earlier run started to add IPv6 and did not finish."""
    record = run.cluster.facts.ipv6 if run.cluster else None
    return record is not None and not record.finished


def find_record(run: FleetRun) -> Ipv6Addition:
    """Return the record of the unfinished run, or a new record."""
    known = staged_run.require_cluster(run).facts.ipv6
    networking = run.options.spec.networking
    if known is not None and not known.finished:
        return known
    return Ipv6Addition(networking.pod_subnet, networking.service_subnet, *started_now())


def plan_tasks(run: FleetRun, spec: ClusterSpec) -> dict[str, Task]:
    """Return the task that applies this configuration to each machine."""
    staged_run.use_spec(run, spec)
    cluster = staged_run.require_cluster(run)
    return run.plan_machines(cluster, run.plan_etcd_machines(cluster))


def members(tasks: Mapping[str, Task]) -> dict[str, Task]:
    """Return the tasks of existing members. New machines join once these have IPv6."""
    return {
        name: dataclasses.replace(task, plan=etcd_plans.of_member(task.plan))
        for name, task in tasks.items()
        if task.is_member
    }


def with_ranges(run: FleetRun) -> ClusterSpec:
    """Return the cluster's configuration with both IP families and no other change.

    Other changes are applied later, so that a failed stage has only one possible cause.
    """
    wanted, spec = run.options.spec, staged_run.require_cluster(run).facts.spec
    ranges = {
        "pod_subnet": wanted.networking.pod_subnet,
        "service_subnet": wanted.networking.service_subnet,
    }
    kept = {name: getattr(wanted, name) for name in staged_run.KEPT}
    return spec.model_copy(update={**kept, "networking": spec.networking.model_copy(update=ranges)})
