"""The step that records a change of the whole cluster."""

from __future__ import annotations

from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.objects import configmaps
from kubeboot.kube.records.change_record import ChangeRecord


class RecordChange(Step):
    """Records in the cluster that a change is in progress, or has finished."""

    record: ChangeRecord

    def check(self, view: View, values: Values) -> Check:
        is_recorded = self.record.read(view.api) == self.record
        return Ok() if is_recorded else Drift(f"record {self.record.sentence}")

    def apply(self, target: Target, values: Values) -> None:
        configmaps.annotate_settings(target.api, {self.record.ANNOTATION: self.record.encode()})
