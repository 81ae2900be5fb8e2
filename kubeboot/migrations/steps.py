"""The one-time changes to a cluster or a machine, which are planned only for an older format.

Whatever version 1.4 could undo is no migration, because that version ignores the format numbers. It belongs
in the ordinary plans, which every run checks.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import NamedTuple

from kubeboot.components.network import cni_config, firewall, flannel, flannel_backends, pod_network
from kubeboot.components.node import cleanup
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.engine.events import StepFinished
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER, Check, Drift, Ok, Part, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.objects import cluster, configmaps
from kubeboot.migrations import formats, leftovers
from kubeboot.plans.step_order import ids
from kubeboot.steps import journal_repair, objects

_GROUP = "migrate/"
_SETTINGS = "cluster/kubeboot-config"
_COPIES = ("control-plane/description", "etcd/description")


class Machine(NamedTuple):
    """A machine, and the settings that its plan applies."""

    host: HostView
    spec: ClusterSpec
    node: NodeSettings


def _with_steps(plan: Plan, *steps: Step) -> Plan:
    return dataclasses.replace(plan, steps=(*plan.steps, *steps))


def _update_firewall(plan: Plan, machine: Machine) -> Plan:
    """The script of version 1.0 also opens the cluster's own tables.

    No ordinary step replaces the script of `join --open-firewall`, because the cluster does not store that.
    """
    if any(step.id.startswith("firewall/") for step in plan.steps) or not machine.host.stat(firewall.SCRIPT):
        return plan

    def renamed(step_id: str) -> str:
        return _GROUP + step_id.replace("/", "-")

    steps = (
        dataclasses.replace(step, id=renamed(step.id), requires=frozenset(map(renamed, step.requires)))
        for step in firewall.opening_steps(machine.spec, machine.node)
    )
    return _with_steps(plan, *steps)


def _remove_first_start_table(plan: Plan, machine: Machine) -> Plan:
    """An interrupted `init` of version 1.2 leaves a table that leads pods to its own API server."""
    if machine.node.role != "control_plane":
        return plan
    step = cleanup.DeleteNftTables(
        id="migrate/first-start-table",
        title="Remove an earlier version's packet rule for the first pods",
        on=machine.node.name,
        after=frozenset({"dns/"}),
        names=(leftovers.FIRST_START_TABLE,),
    )
    return _with_steps(plan, step)


def _check_first_range(plan: Plan, machine: Machine) -> Plan:
    """That `init` also wrote flannel's files for a predicted range, which the Node may not get."""
    steps, host = {step.id: step for step in plan.steps}, machine.host
    if not {"node/registered", "node/mark", "network/pod-cidr"} <= steps.keys():
        return plan
    has_run = any(link.name in (pod_network.BRIDGE, *flannel_backends.LINKS) for link in host.links())
    if has_run or host.stat(cni_config.SUBNET_FILE) is None:
        return plan
    check = dataclasses.replace(
        steps["node/registered"],
        id="migrate/first-range",
        title="Check that flannel's files have the Node's pod range",
        requires=frozenset({"network/pod-cidr", "node/mark"}),
    )
    for later in steps.keys() & {flannel.FIRST_PODS, "node/ready"}:
        steps[later] = dataclasses.replace(steps[later], after=steps[later].after | {check.id})
    return dataclasses.replace(plan, steps=(*steps.values(), check))


_OF_MACHINES: tuple[tuple[int, Callable[[Plan, Machine], Plan]], ...] = (
    (2, _update_firewall),
    (2, _remove_first_start_table),
    (2, _check_first_range),
)
"""The format that each migration leads to, and the function that adds its steps to a plan."""


class RecordMachineFormat(Step):
    """The journal has the current format."""

    def check(self, view: View, values: Values) -> Check:
        number = journal.read_format(view.host)
        summary = f"raise the format of {journal.PATH} from {number} to {formats.CURRENT}"
        return Ok() if number == formats.CURRENT else Drift(summary, "change")

    def apply(self, target: Target, values: Values) -> None:
        journal.record_format(target.host)


class RecordClusterFormat(objects.ApiStep):
    """ConfigMap kubeboot-config has the current format."""

    def _check(self, view: View) -> Check:
        summary = f"record format {formats.CURRENT} in ConfigMap {KUBE_SYSTEM}/{configmaps.KUBEBOOT}"
        return Ok() if cluster.read_format(view.api) == formats.CURRENT else Drift(summary)

    def apply(self, target: Target, values: Values) -> None:
        configmaps.annotate_settings(target.api, formats.ANNOTATIONS)


def add_to(plan: Plan, machine: Machine, cluster_format: int | None = formats.CURRENT) -> Plan:
    """Add what the machine needs, and what its cluster needs if the plan stores the cluster's settings.

    `cluster_format` is None for a new cluster. Skipped phases must already have been removed from the plan.
    """
    plan = batch_reads.fetch_and_read(machine.host, lambda: _for_machine(plan, machine))
    plan = journal_repair.add_to(plan, machine.host, machine.node.name)
    if cluster_format == formats.CURRENT or _SETTINGS not in ids(plan.steps):
        return plan
    step = RecordClusterFormat(
        id="cluster/format" if cluster_format is None else "migrate/cluster-format",
        title="Record the format of the cluster's state",
        on=CLUSTER,
        part=Part.CLUSTER_OBJECTS,
        requires=frozenset({_SETTINGS}),  # That step stores the converted settings.
        after=frozenset({"identity/"}),  # This patches the same object.
    )
    return _with_steps(plan, step)


def converts_settings(step: StepFinished, host: HostView) -> bool:
    """Return whether a step only stores the settings in full, of which format 1 left out some defaults."""
    is_rewrite = step.step in (_SETTINGS, *_COPIES) and step.summary.startswith("change ")
    stored = formats.of_machine(journal.read_entries(host), host.name, journal.PATH) if is_rewrite else None
    return stored is not None and stored.number == formats.UNNUMBERED


def _for_machine(plan: Plan, machine: Machine) -> Plan:
    stored = journal.read_format(machine.host)
    if stored == formats.CURRENT:
        return plan
    for leads_to, add_steps in _OF_MACHINES:
        plan = add_steps(plan, machine) if leads_to > stored else plan
    own = frozenset(name for name in ids(plan.steps) if name.startswith(_GROUP))
    step = RecordMachineFormat(
        id="migrate/machine-format",
        title="Record the format of the machine's state",
        on=machine.node.name,
        requires=own,
        after=ids(plan.steps) - own,  # No other step may append to the journal at the same time.
    )
    return _with_steps(plan, step)
