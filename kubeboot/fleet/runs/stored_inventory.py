"""Previews and saves the inventory that the cluster stores after a run."""

from __future__ import annotations

import dataclasses

from kubeboot.cluster.machine import affiliation
from kubeboot.engine.events import Notice
from kubeboot.fleet.discovery import members as cluster_members
from kubeboot.fleet.discovery import (
    next_record,
)
from kubeboot.fleet.discovery.discover import Cluster
from kubeboot.fleet.discovery.members import Members
from kubeboot.fleet.runs import execute, last_task
from kubeboot.fleet.runs.purpose import PLAN
from kubeboot.fleet.runs.results import GOOD
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task


def preview_inventory(run: FleetRun, cluster: Cluster) -> execute.Preview:
    """Return what would change in the inventory that the cluster stores.

    With a complete file, `plan` does not count that. A printed file cannot repeat every detail of an Ansible
    inventory, and a cluster that `init` has created stores none.
    """
    preview = execute.preview_alone(_record_task(run, cluster, run.members))
    others = tuple(
        step for step in preview.steps if not step.step.startswith("fleet/") or step.state != "drift"
    )
    if run.purpose is not PLAN or not run.complete_file or others == preview.steps:
        return preview
    run.runner.emit(Notice("info", "`up` would store the file's list of machines in the cluster"))
    return dataclasses.replace(preview, steps=others)


def save_inventory(run: FleetRun, cluster: Cluster) -> None:
    """Store the inventory in the cluster, together with the stored machines that it omits."""
    current = cluster_members.read(cluster.api, run.factory.spec, cluster.lead.view())
    result = run.runner.run(_record_task(run, cluster, current), "finishing")
    if result.message:
        message = f"the inventory could not be stored in the cluster: {result.message}"
        run.runner.emit(Notice("warning", message))


def _record_task(run: FleetRun, cluster: Cluster, found: Members) -> Task:
    """Leave out a machine of another cluster that the inventory has listed by mistake."""
    strangers = {each.host for each in run.final_results() if each.reason == affiliation.OTHER_CLUSTER}
    strangers -= {machine.name for machine in found.stored}
    own = [machine for machine in run.options.inventory.machines if machine.name not in strangers]
    removals = {each.host: each.state in (*GOOD, "drift") for each in run.removal_results}
    if run.purpose.changes_version or run.options.limit:
        # Such a run removes nothing, and a later `up` may still have to reset these machines.
        removals |= {
            m.name: False for m in found.stored if m.name in found.removed and not found.successor(m)
        }
    machines = next_record.machines(found, own, run.facts, removals)
    return last_task.create(cluster, machines, run.factory, run.connector.verified_keys())
