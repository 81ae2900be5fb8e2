"""Changes `networking.encryption` of a running cluster, before `up` does anything else."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from kubeboot.cluster.options import NO_WAIT
from kubeboot.engine.events import Notice
from kubeboot.fleet.runs import network_change, staged_run
from kubeboot.fleet.runs.locking import locking
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.records.change_record import started_now
from kubeboot.kube.records.network_switch_record import NetworkSwitch
from kubeboot.operations.up.network_switch import checks, plans
from kubeboot.operations.up.network_switch.stages import ClusterSwitch

_OLD_CONNECTIONS = (
    "connections from outside the pod network that a Service forwards to another Node are reset if they are "
    "already open now; connections between pods and new connections are not affected"
)
_INTERRUPTION = (
    "unless VXLAN already works between all Nodes, going back interrupts pod traffic until it is done"
)
_UNENCRYPTED = "pod traffic between Nodes will no longer be encrypted"


def is_wanted(run: FleetRun) -> bool:
    """Return whether the configuration changes the encryption, or an earlier switch is unfinished."""
    if run.cluster is None:
        return False
    wanted, current = run.options.spec.networking, run.cluster.facts.spec.networking
    return _unfinished(run) is not None or wanted.encryption != current.encryption


def is_rollback(run: FleetRun) -> bool:
    """Return whether the run reverses an unfinished switch."""
    earlier = _unfinished(run)
    return earlier is not None and earlier.encryption != run.options.spec.networking.encryption


def switch(run: FleetRun) -> bool:
    """Switch stage by stage, resuming or reversing any earlier run. Return whether all Nodes are done.

    Raises before any change if a Node is not ready for it.
    """
    spec = network_change.with_only(run, "encryption", "mtu")
    spec = spec.model_copy(update={"open_firewall": spec.open_firewall or run.options.spec.open_firewall})
    if is_rollback(run):
        run.options = dataclasses.replace(run.options, workloads=NO_WAIT)
    staged = _prepare(run, network_change.plan_tasks(run, spec))
    with locking(run) as locks:
        return staged.run(staged.stages(), locks)


def preview(run: FleetRun) -> dict[str, Task]:
    """List the stages and return the tasks of all machines for a dry run. Raises like `switch`."""
    tasks = network_change.plan_tasks(run, run.factory.spec)
    staged = _prepare(run, tasks)
    staged.list_stages(staged.stages())
    lead, ended = tasks[run.lead.name], _find_record(run).ended()
    return {**tasks, lead.name: network_change.with_steps(lead, [plans.plan_record(lead.on, ended)])}


def _prepare(run: FleetRun, tasks: Mapping[str, Task]) -> ClusterSwitch:
    nodes, record = network_change.nodes(staged_run.members(tasks)), _find_record(run)
    earlier = _unfinished(run)
    is_new = earlier is None
    checks.require_ready(run, nodes, is_new=is_new)
    if is_new and len(nodes) > 1:
        run.runner.emit(Notice("warning", _OLD_CONNECTIONS))
    if is_new and record.encryption == "none":
        run.runner.emit(Notice("warning", _UNENCRYPTED))
    if earlier and (earlier.encryption, record.encryption) == ("none", "wireguard"):
        run.runner.emit(Notice("warning", _INTERRUPTION))
    return ClusterSwitch(run, nodes, record)


def _unfinished(run: FleetRun) -> NetworkSwitch | None:
    return run.cluster.facts.unfinished(NetworkSwitch) if run.cluster else None


def _find_record(run: FleetRun) -> NetworkSwitch:
    """Return the record of an unfinished switch in the same direction, or a new record."""
    known, wanted = _unfinished(run), run.options.spec.networking.encryption
    return known if known and known.encryption == wanted else NetworkSwitch(wanted, *started_now())
