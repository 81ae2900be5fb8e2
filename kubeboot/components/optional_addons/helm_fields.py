"""Passes the fields of a rendered chart's objects between kubeboot and Helm, without changing their values.

Helm 4 uses server-side apply without force. It would report conflicts with kubeboot, and neither tool could
remove a field that the other one still owns.
"""

from __future__ import annotations

import functools
from collections.abc import Iterable, Iterator

from kubeboot.config.derived import deep_merge
from kubeboot.engine.step import CLUSTER, Check, Drift, Ok, Step, StepRef, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import FIELD_MANAGER, Api, ApiView, Object
from kubeboot.kube.records import addon_records
from kubeboot.kube.records.addon_records import ObjectKey
from kubeboot.steps.objects import ApiStep, repeat_on_conflict

_HELM = "helm"


def step(addon: str, group: str, requires: Iterable[StepRef], *, is_managed: bool) -> Step:
    """Return the step that follows a hand-over, or that precedes the objects when they are taken back."""
    giver, taker = (_HELM, FIELD_MANAGER) if is_managed else (FIELD_MANAGER, _HELM)
    return PassFields(
        id=f"{group}/fields",
        title=f"Make {taker} the field manager of {addon}",
        on=CLUSTER,
        requires=frozenset(requires),
        addon=addon,
        giver=giver,
        taker=taker,
    )


class PassFields(ApiStep):
    """While the addon's record is handed over, `giver` manages no field of its objects."""

    addon: str
    giver: str
    taker: str

    def _check(self, view: View) -> Check:
        count = sum(1 for _ in self._objects(view.api))
        return Drift(f"pass the fields of {count} objects to {self.taker}", "change") if count else Ok()

    def _objects(self, api: ApiView) -> Iterator[Object]:
        record = addon_records.read(api, self.addon)
        found = (api.get(*key) for key in (record.objects if record and not record.is_managed else ()))
        return (obj for obj in found if obj and _entries(obj, self.giver))

    def apply(self, target: Target, values: Values) -> None:
        """Retry on conflicts, because controllers keep updating the status of workloads."""
        repeat_on_conflict(lambda: self._pass(target.api))

    def _pass(self, api: Api) -> None:
        for obj in self._objects(api):
            key = ObjectKey.of(obj)
            api.patch_merge(key.api_version, key.kind, key.name, self._patch(obj), key.namespace)

    def _patch(self, obj: Object) -> Object:
        meta, passed = obj["metadata"], _entries(obj, self.giver, self.taker)
        fields = functools.reduce(deep_merge, (entry.get("fieldsV1") or {} for entry in passed))
        merged = {**passed[0], "manager": self.taker, "operation": "Apply", "fieldsV1": fields}
        kept = [entry for entry in meta["managedFields"] if entry not in passed]
        return {"metadata": {"managedFields": [*kept, merged], "resourceVersion": meta["resourceVersion"]}}


def _entries(obj: Object, *managers: str) -> list[Object]:
    entries = obj["metadata"].get("managedFields") or ()
    return [entry for entry in entries if entry.get("manager") in managers and not entry.get("subresource")]
