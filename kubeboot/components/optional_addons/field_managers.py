"""Passes an addon's fields between kubeboot and the tool that it is handed over to. No value changes.

A server-side apply cannot remove a field that another manager also owns, and without force it cannot change
one. So the former owner must give its fields up, in either direction.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Collection, Iterable
from typing import Any

from kubeboot.components.rotation.system_pods import ANNOTATION
from kubeboot.config import addons, cilium
from kubeboot.config.derived import deep_merge, value_at
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import CLUSTER, Check, Drift, Ok, Step, StepRef, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import FIELD_MANAGER, Api, Object
from kubeboot.kube.objects.edited_fields import split_fields
from kubeboot.kube.records import addon_records
from kubeboot.kube.records.addon_records import LABEL, ObjectKey, Record
from kubeboot.steps.objects import ApiStep, repeat_on_conflict

_HELM = "helm"
_RELEASED, _PARKED = "kubeboot-released", "f:kubeboot.io/released"
"""Without a named manager, the fields are listed below one that no object has, so that nobody owns them.

A manager that is named later gets them from there. The entry also keeps the list of managers from becoming
empty, whereupon the API server would give all fields to `before-first-apply`.
"""
_RESTARTS = dict.fromkeys((ANNOTATION, cilium.GATEWAY_KINDS), "")
_RESTART: Object = {"spec": {"template": {"metadata": {"annotations": _RESTARTS}}}}
"""kubeboot keeps the annotations with which it has restarted pods: removing one would restart them again."""


def hand_over(spec: ClusterSpec, addon: str, group: str, requires: Iterable[StepRef]) -> Step:
    """Return the step that follows the record of a hand-over."""
    default = _HELM if addon == spec.networking.traits.addon else _RELEASED
    return _step(addon, group, requires, addons.field_manager(spec, addon) or default)


def take_back(spec: ClusterSpec, addon: str, group: str, requires: Iterable[StepRef]) -> tuple[Step, ...]:
    """Return the step that precedes any change of the objects, if the settings may take the addon back."""
    is_asked = spec.addons[addon].get(addons.MANAGED) is True
    return (_step(addon, group, requires, FIELD_MANAGER),) if is_asked else ()


def _step(addon: str, group: str, requires: Iterable[StepRef], taker: str) -> Step:
    title = (
        f"Release the fields of {addon}"
        if taker == _RELEASED
        else f"Make {taker} the field manager of {addon}"
    )
    return PassFields(
        id=f"{group}/fields", title=title, on=CLUSTER, requires=frozenset(requires), addon=addon, taker=taker
    )


class PassFields(ApiStep):
    """While the addon is recorded as handed over, `taker` has all fields that came from kubeboot.

    The record lists the taker before it gets a field, so an interrupted run loses track of none.
    """

    addon: str
    taker: str

    def _check(self, view: View) -> Check:
        record = addon_records.read(view.api, self.addon)
        is_managed = record is None or record.is_managed
        if (record and record.holders == (self.taker,)) or (is_managed and self.taker == FIELD_MANAGER):
            return Ok()
        if self.taker != _RELEASED:
            return Drift(f"pass the fields of {self.addon} to {self.taker}", "change")
        warning = (
            f"no field manager is named for {self.addon}, so another tool can remove only the fields that it"
            " has applied before; see docs/writing-addons.md#field-managers"
        )
        return Drift(f"release the fields of {self.addon}", "change", warning=warning)

    def apply(self, target: Target, values: Values) -> None:
        record = addon_records.read(target.api, self.addon)
        if record is None:
            return
        listed = tuple(sorted({*_holders(record), self.taker}))
        addon_records.write(target.api, dataclasses.replace(record, holders=listed))
        for key in record.objects:  # Controllers keep updating the status of workloads.
            repeat_on_conflict(functools.partial(self._pass, target.api, key, record))
        addon_records.write(target.api, dataclasses.replace(record, holders=(self.taker,)))

    def _pass(self, api: Api, key: ObjectKey, record: Record) -> None:
        live = api.get(*key)
        if live is not None and (entries := passed_entries(live, record, self.taker)) is not None:
            meta = {"managedFields": entries, "resourceVersion": live["metadata"]["resourceVersion"]}
            api.patch_merge(key.api_version, key.kind, key.name, {"metadata": meta}, key.namespace)


def passed_entries(live: Object, record: Record, taker: str) -> list[Object] | None:
    """Return the object's managedFields once `taker` has the addon's fields; None if it has them already."""
    is_back = taker == FIELD_MANAGER
    givers = (_owners(live, record) if is_back else _holders(record)) - {taker}
    if not _entries(live, givers):
        return None
    passed = _entries(live, {*givers, taker})
    patched, applied = split_fields(_merged(passed), _patched(live, record) if is_back else _RESTART)
    if taker == _RELEASED:
        applied = {_PARKED: applied}
    new = ((taker, "Apply", applied), (FIELD_MANAGER, "Update", patched))
    return [
        *(entry for entry in live["metadata"]["managedFields"] if entry not in passed),
        *(
            {**passed[0], "manager": manager, "operation": operation, "fieldsV1": fields}
            for manager, operation, fields in new
            if fields
        ),
    ]


def addon_fields(live: Object, record: Record) -> Object:
    """Return the fields that kubeboot or its successor has set, as fieldsV1."""
    return split_fields(_merged(_entries(live, _owners(live, record))), _RESTART)[1]


def _patched(live: Object, record: Record) -> Object:
    """Return the part of an object that kubeboot sets by patching, which its next apply must not remove."""
    if live["kind"] == "Secret" and record.own is None:
        return {"data": live.get("data")}
    if _is_chart(record) and (live["kind"], live["metadata"]["name"]) == ("Deployment", cilium.OPERATOR):
        return deep_merge(_RESTART, {"spec": {"replicas": 1}})
    return _RESTART


def _is_chart(record: Record) -> bool:
    return bool(record.own and record.own.description.get("rendering"))


def _holders(record: Record) -> set[str]:
    """Return the managers to which the fields may have been passed."""
    return {FIELD_MANAGER, *(record.holders or ((_HELM,) if _is_chart(record) else ()))}


def _owners(live: Object, record: Record) -> set[str]:
    """A tool that applies the addon's label is the addon's owner, even if nobody has named it."""
    appliers = (
        entry["manager"]
        for entry in live["metadata"].get("managedFields") or ()
        if entry.get("operation") == "Apply"
        and value_at(entry, ("fieldsV1", "f:metadata", "f:labels", f"f:{LABEL}")) is not None
    )
    return {*_holders(record), *appliers}


def _entries(live: Object, managers: Collection[str]) -> list[Object]:
    entries = live["metadata"].get("managedFields") or ()
    return [entry for entry in entries if entry.get("manager") in managers and not entry.get("subresource")]


def _merged(entries: Iterable[Object]) -> Object:
    sets: list[dict[str, Any]] = [entry.get("fieldsV1") or {} for entry in entries]
    return functools.reduce(deep_merge, (dict(each.get(_PARKED) or each) for each in sets), {})
