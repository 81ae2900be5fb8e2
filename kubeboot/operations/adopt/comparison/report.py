"""The whole comparison: the changes that a rule allows, and an error for all others."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Mapping, Sequence

from kubeboot.base.paths import PKI_DIR
from kubeboot.config import derived
from kubeboot.config.spec import ClusterSpec
from kubeboot.fleet.runs import staged_run
from kubeboot.fleet.runs.run import FleetRun
from kubeboot.fleet.runs.tasks import Task
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects.cluster import without_images
from kubeboot.operations.adopt.begin import FoundCluster
from kubeboot.operations.adopt.comparison import (
    file_owners,
    intended,
    machines,
    objects,
    requested,
    static_pods,
)
from kubeboot.operations.adopt.comparison.differences import Difference, Rule, Subject, find_rule
from kubeboot.operations.adopt.steps import adopted_machine, adopted_pods
from kubeboot.preflight.model import Finding

_VERIFICATION = "kubelet-certificate-authority"


@dataclasses.dataclass(frozen=True)
class Change:
    """A difference that the adoption makes on purpose. API objects have no `machines`."""

    reason: str
    subject: str
    field: str
    description: str
    summary: str
    machines: tuple[str, ...] = ()


@dataclasses.dataclass(frozen=True)
class Comparison:
    """The result for a cluster, or for a part of it."""

    changes: tuple[Change, ...] = ()
    findings: tuple[Finding, ...] = ()


def compare(run: FleetRun, found: FoundCluster) -> Comparison:
    """Compare the machines that kubeadm still manages and, before the first adoption, the API objects."""
    cluster = staged_run.require_cluster(run)
    nodes = {node["metadata"]["name"]: node for node in cluster.api.list("v1", "Node", keep=without_images)}
    tasks = {name: task for name, task in found.tasks.items() if name in found.kubelets}
    parts = run.results.on_each(tasks, lambda task: _compare_machine(run, found, task, nodes))
    results = [parts[name] for name in tasks if name in parts]
    if cluster.lead.name in found.pods:
        changes = list(objects.read(cluster, found.tasks[cluster.lead.name].plan))
        differences = (each for change in changes for each in objects.compare(change, run.factory.spec))
        results.append(_judge("", differences, requested.rules(run.given_spec), _find_refused(changes)))
    findings = tuple(finding for result in results for finding in result.findings)
    return Comparison(_merge(change for result in results for change in result.changes), findings)


def _find_refused(changes: Iterable[objects.ObjectChange]) -> Iterator[Finding]:
    for change in changes:
        if change.refusal:
            yield Finding(
                "ObjectRefused",
                change.refusal,
                "exempt the object from that admission rule, or recreate it with kubeadm's value",
            )


def _compare_machine(
    run: FleetRun, found: FoundCluster, task: Task, nodes: Mapping[str, Object]
) -> Comparison:
    spec, kubelet = run.factory.spec, found.kubelets[task.name]
    first = adopted_machine.file_steps(
        task.on, kubelet.kept, has_kubeadm="kubeadm" in task.machine.facts.commands
    )
    differences, findings = machines.compare_steps(task, first)
    differences += kubelet.differences
    if task.on in nodes:
        differences += machines.compare_node(nodes[task.on], task.plan.steps, kubelet.flags)
    for change in static_pods.read(task.machine.view(), task.plan) if task.name in found.pods else ():
        differences += static_pods.compare(change, spec)
        findings += file_owners.find_other_user(change)
    differences += _later_verification(spec) if task.name in found.pods else ()
    rules = requested.for_machine(run, task)
    return _judge(task.name, differences, (*rules, *_unequal(found, task)), (*kubelet.findings, *findings))


def _later_verification(spec: ClusterSpec) -> Iterator[Difference]:
    """Yield the flag that the run adds once it has checked the kubelets' certificates."""
    is_set = any(each.name == _VERIFICATION for each in spec.api_server.extra_args)
    if spec.api_server.verify_kubelets is None and derived.kubelets_are_signed(spec) and not is_set:
        path = ("containers", "kube-apiserver", "command", f"--{_VERIFICATION}")
        yield Difference(Subject("static pod kube-apiserver", "", ""), path, None, f"{PKI_DIR}/ca.crt")


def _unequal(found: FoundCluster, task: Task) -> Iterator[Rule]:
    """Yield rules for settings that differ from the lead's, since `ControlPlanesDiffer` reports them."""
    for component, own in found.pods.get(task.name, {}).items():
        lead = next(iter(found.pods.values()))[component]
        for settings in (own, lead) if own != lead else ():
            rules = requested.rules(adopted_pods.with_settings(ClusterSpec(), {component: settings}))
            reason = "all control planes get the settings of the first one"
            yield from (dataclasses.replace(rule, reason=reason) for rule in rules)


def _judge(
    machine: str, differences: Iterable[Difference], rules: Sequence[Rule], findings: Iterable[Finding]
) -> Comparison:
    changes: list[Change] = []
    unwanted: dict[Subject, list[str]] = {}
    for found in differences:
        each = dataclasses.replace(found, is_patched=any(r.is_patch and r.allows(found) for r in rules))
        if rule := find_rule(each, (*rules, *intended.CHANGES)):
            changes.append(
                Change(
                    rule.reason,
                    each.subject.name,
                    each.field,
                    str(each),
                    each.summary,
                    (machine,) if machine else (),
                )
            )
        else:
            unwanted.setdefault(each.subject, []).append(str(each))
    errors = (
        Finding(
            subject.finding,
            f"kubeboot cannot preserve these settings of {subject.name}: {'; '.join(texts)}",
            subject.fix,
        )
        for subject, texts in unwanted.items()
    )
    return Comparison(
        tuple(changes), tuple(dataclasses.replace(each, host=machine) for each in (*findings, *errors))
    )


def _merge(changes: Iterable[Change]) -> tuple[Change, ...]:
    """Merge a change that several machines share into one entry."""
    merged: dict[Change, list[str]] = {}
    for change in changes:
        merged.setdefault(dataclasses.replace(change, machines=()), []).extend(change.machines)
    return tuple(dataclasses.replace(change, machines=tuple(names)) for change, names in merged.items())
