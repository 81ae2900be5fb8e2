"""The steps with which a new cluster records the settings of a complete file, before it stores any of them.

The first control plane has a copy of the settings long before the API has them, so it has one of the record.
"""

from __future__ import annotations

import dataclasses
import json

from kubeboot.base import malformed
from kubeboot.components.cluster import cluster_description
from kubeboot.engine import journal
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER, Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.records import complete_settings
from kubeboot.kube.records.complete_settings import Paths
from kubeboot.steps import files
from kubeboot.steps.objects import ApiStep

PATH = f"{journal.STATE_DIR}/complete-settings.json"
_NAMESPACE, _SETTINGS = "cluster/namespace-kube-system", "cluster/kubeboot-config"


class RecordSettings(ApiStep):
    """The record has these paths, besides those of an interrupted run."""

    paths: Paths = dataclasses.field(repr=False)

    def _check(self, view: View) -> Check:
        is_recorded = self.paths <= complete_settings.read(view.api)
        return Ok() if is_recorded else Drift("record which settings the complete file sets", "create")

    def apply(self, target: Target, values: Values) -> None:
        complete_settings.add(target.api, self.paths)


class DeleteCopy(Step):
    """Deletes the machine's copy of the record, which later runs would not keep current."""

    def check(self, view: View, values: Values) -> Check:
        return Drift(f"delete {PATH}", "remove") if view.host.stat(PATH) else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.host.remove(PATH)


def read_copy(host: HostView) -> Paths:
    """Return the paths that an unfinished creation has recorded on this machine."""
    with malformed.interpreting(PATH, host=host.name):
        return frozenset(map(tuple, json.loads(host.read(PATH) or "[]")))


def add_to(plan: Plan, host: str, paths: Paths) -> Plan:
    """Return the first control plane's plan with the steps."""
    if not {_NAMESPACE, _SETTINGS} <= {step.id for step in plan.steps}:
        return plan
    title, data = "Record the settings of the complete file", complete_settings.encode(paths)
    copy = files.EnsureFile(
        id="control-plane/complete-settings",
        title=title,
        on=host,
        path=PATH,
        data=data,
        mode=0o600,
        secret=True,
    )
    record = RecordSettings(
        id="cluster/complete-settings", title=title, on=CLUSTER, requires=frozenset({_NAMESPACE}), paths=paths
    )
    deleted = DeleteCopy(
        id="cluster/complete-settings-copy",
        title="Delete the machine's copy of that record",
        on=host,
        requires=frozenset({copy.id, _SETTINGS}),
    )

    def ordered(step: Step) -> Step:
        stores = step.id == _SETTINGS or (step.id.startswith("addons/") and step.id.endswith("/record"))
        before = {record.id} if stores else {copy.id} if step.id == cluster_description.STEP_ID else set()
        return dataclasses.replace(step, requires=step.requires | before) if before else step

    return dataclasses.replace(plan, steps=(*map(ordered, plan.steps), copy, record, deleted))
