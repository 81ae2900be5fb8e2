"""`kubeboot adopt --dry-run`: the configuration that the cluster gets, the stages, and every finding."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Any

from kubeboot.config import syntax
from kubeboot.config.spec import API_VERSION, ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.fleet.access import login
from kubeboot.fleet.options import FleetOptions
from kubeboot.fleet.runs import outages, staged_run
from kubeboot.kube.records.adoption_record import Adoption
from kubeboot.operations.adopt import begin, checks
from kubeboot.operations.adopt.comparison import report
from kubeboot.operations.adopt.stages import ClusterAdoption
from kubeboot.preflight.model import Finding

_MACHINE_FIELDS = {"node", "ssh", "hosts", "hooks", "addons", "addon_templates"}


@dataclasses.dataclass(frozen=True)
class AdoptionPlan:
    """What `kubeboot adopt` would do."""

    record: Adoption
    configuration: Mapping[str, Any]
    """A Cluster document, with the fields that differ from kubeboot's defaults."""
    stages: tuple[staged_run.Stage, ...]
    findings: tuple[Finding, ...]
    changes: tuple[report.Change, ...] = ()
    """The differences that are intended."""


def plan(options: FleetOptions, emit: Emit, opener: login.OpenHost = login.open_host) -> AdoptionPlan:
    """Examine a kubeadm cluster without changing anything."""
    with staged_run.preview_cluster(begin.ADOPTION, options, emit, opener) as run:
        run.connect_pending()
        record = begin.require_foreign(run)
        found = begin.read_cluster(run, record)
        comparison = report.Comparison() if record.is_under_way else report.compare(run, found)
        findings = () if record.is_under_way else checks.find_problems(run, found, comparison)
        is_done = record.finished and not found.foreign
        stages = () if is_done else tuple(s for s in ClusterAdoption(run, found, record).stages() if s.title)
        failed = (result for result in run.final_results() if result.state == "failed")
        findings = (*(Finding("Machine", r.message, r.hint or "", host=r.host) for r in failed), *findings)
        findings += run.disruptions.preview_checks(t for t in found.tasks.values() if t.name in found.foreign)
        for outage in outages.find(run, found.foreign, "is adopted"):
            emit(Notice("warning", outage.message))
        return AdoptionPlan(record, _document(run.factory.spec), stages, findings, comparison.changes)


def _document(spec: ClusterSpec) -> dict[str, Any]:
    fields = spec.model_dump(mode="json", by_alias=True, exclude=_MACHINE_FIELDS, exclude_defaults=True)
    if syntax.check_subdomain(spec.cluster_name):  # The cluster keeps a name that no file can have.
        del fields["clusterName"]
    if spec.node.kubelet_extra_args:
        fields["node"] = spec.node.model_dump(mode="json", by_alias=True, include={"kubelet_extra_args"})
    return {
        "apiVersion": API_VERSION,
        "kind": "Cluster",
        "kubernetesVersion": spec.kubernetes_version,
        **fields,
    }
