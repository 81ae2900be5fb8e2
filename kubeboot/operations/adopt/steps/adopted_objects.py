"""Saves the API objects of a kubeadm cluster for rollback, and transfers their ownership to kubeboot."""

from __future__ import annotations

import base64
import dataclasses
import gzip
import json
from collections.abc import Mapping
from typing import Any

from kubeboot.components.cluster.addons import WORKLOADS
from kubeboot.components.kubelet.config import ADDRESS, IPV6_ADDRESS, LOCAL_LB
from kubeboot.components.network import flannel
from kubeboot.config.derived import deep_merge
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import FIELD_MANAGER, ApiView, Object, describe_object
from kubeboot.kube.objects.edited_fields import entries_of_others, split_fields
from kubeboot.migrations import formats
from kubeboot.pki.tokens import SIGNATURE_PREFIX
from kubeboot.steps.change_record import RecordChange
from kubeboot.steps.objects import comparable, object_key

SECRET = "kubeboot-adoption"  # noqa: S105 - its name
_KEY = "objects"


_CONTROLLERS_ANNOTATIONS = ("deployment.kubernetes.io/revision", "deprecated.daemonset.template.generation")

Key = tuple[str, str, str, str | None]


@dataclasses.dataclass(frozen=True)
class FormerObjects:
    """The objects as they were, and the keys of those that did not exist."""

    existing: tuple[Object, ...] = ()
    missing: tuple[Key, ...] = ()


def read_former(api: ApiView) -> FormerObjects | None:
    """Return the objects that `KeepObjects` saved, or None if it saved nothing."""
    secret = api.get("v1", "Secret", SECRET, KUBE_SYSTEM)
    if secret is None:
        return None
    data = json.loads(gzip.decompress(base64.b64decode(secret["data"][_KEY])))
    existing, missing = tuple(data["existing"]), tuple(tuple(key) for key in data["missing"])
    # A later `up` has added flannel's policy, if the adoption did not.
    saved = {*map(object_key, existing), *missing}
    added = (key for key in flannel.POLICY_KEYS if key not in saved and api.get(*key) is not None)
    return FormerObjects(existing, (*missing, *added))


class KeepObjects(Step):
    """Saves the original state of the objects that an adoption will change in a Secret."""

    objects: tuple[Key, ...]

    def check(self, view: View, values: Values) -> Check:
        if view.api.get("v1", "Secret", SECRET, KUBE_SYSTEM) is not None:
            return Ok()
        return Drift(f"save {len(self.objects)} objects in Secret {KUBE_SYSTEM}/{SECRET}")

    def apply(self, target: Target, values: Values) -> None:
        found = {key: target.api.get(*key) for key in self.objects}
        data = {
            "existing": [_without_controllers(obj) for obj in found.values() if obj is not None],
            "missing": [key for key, obj in found.items() if obj is None],
        }
        packed = base64.b64encode(gzip.compress(json.dumps(data).encode(), mtime=0)).decode()
        meta = {"name": SECRET, "namespace": KUBE_SYSTEM}
        target.api.apply(
            {"apiVersion": "v1", "kind": "Secret", "metadata": meta, "type": "Opaque", "data": {_KEY: packed}}
        )


def _without_controllers(obj: Object) -> dict[str, Any]:
    """Return the object without the fields that controllers and the API server write."""
    kept = comparable(obj, {})
    if "data" in kept:
        kept["data"] = {
            name: text for name, text in kept["data"].items() if not name.startswith(SIGNATURE_PREFIX)
        }
    annotations = kept["metadata"].get("annotations") or {}
    own = {name: value for name, value in annotations.items() if name not in _CONTROLLERS_ANNOTATIONS}
    others = {name: value for name, value in kept["metadata"].items() if name != "annotations"}
    return {**kept, "metadata": {**others, **({"annotations": own} if own else {})}}


class RecordAdoption(RecordChange):
    """Creates the ConfigMap kubeboot-config with the adoption record and the format already in it."""

    description: Object = dataclasses.field(repr=False)

    def apply(self, target: Target, values: Values) -> None:
        if target.api.get(*object_key(self.description)) is None:
            annotations = {self.record.ANNOTATION: self.record.encode(), **formats.ANNOTATIONS}
            metadata = {**self.description["metadata"], "annotations": annotations}
            target.api.create({**self.description, "metadata": metadata})
        else:
            super().apply(target, values)


class OwnFields(Step):
    """Takes over the fields of `obj` that kubeadm and kubectl wrote, and a workload's whole spec.

    Otherwise a server-side apply would keep their fields next to kubeboot's, and a privileged container would
    stay privileged. Other fields, such as a Namespace's labels or a Service's type, keep their manager.
    """

    obj: Object = dataclasses.field(repr=False)

    def check(self, view: View, values: Values) -> Check:
        live = view.api.get(*object_key(self.obj))
        entries = _others(live) if live else ()
        others = sorted({str(entry.get("manager")) for entry in entries if self._split(entry)[0]})
        if not others:
            return Ok()
        return Drift(f"take over the fields of {', '.join(others)} in {describe_object(self.obj)}", "change")

    def apply(self, target: Target, values: Values) -> None:
        api_version, kind, name, namespace = object_key(self.obj)
        live = target.api.get(api_version, kind, name, namespace)
        if live is None:
            return
        meta, others = live["metadata"], _others(live)
        own = [entry for entry in meta["managedFields"] if _is_own(entry)]
        kept = [entry for entry in meta["managedFields"] if entry not in own and entry not in others]
        fields: Mapping[str, Any] = (own[0].get("fieldsV1") or {}) if own else {}
        for entry in others:
            taken, left = self._split(entry)
            fields = deep_merge(fields, taken)
            kept += [{**entry, "fieldsV1": left}] if left else []
        merged = {**(own or others)[0], "manager": FIELD_MANAGER, "operation": "Apply", "fieldsV1": fields}
        patch = {"metadata": {"managedFields": [*kept, merged], "resourceVersion": meta["resourceVersion"]}}
        target.api.patch_merge(api_version, kind, name, patch, namespace)

    def _split(self, entry: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
        """Split another manager's fields into those that kubeboot takes over and those that it leaves."""
        fields = dict(entry.get("fieldsV1") or {})
        whole = (
            {"f:spec": fields.pop("f:spec")} if self.obj["kind"] in WORKLOADS and "f:spec" in fields else {}
        )
        taken, left = split_fields(fields, self.obj)
        return {**taken, **whole}, left


def _is_own(entry: Mapping[str, Any]) -> bool:
    return entry.get("manager") == FIELD_MANAGER and entry.get("operation") == "Apply"


def _others(obj: Object) -> list[Mapping[str, Any]]:
    """Return the managedFields entries of installers and users, except those for the status."""
    return [entry for entry in entries_of_others(obj) if not entry.get("subresource")]


class DeleteNewObject(Step):
    """Deletes an object that the adoption created."""

    key: Key

    def check(self, view: View, values: Values) -> Check:
        _, kind, name, _ = self.key
        return Drift(f"delete {kind} {name}", "remove") if view.api.get(*self.key) else Ok()

    def apply(self, target: Target, values: Values) -> None:
        target.api.delete(*self.key)


class RemoveOwnLabels(Step):
    """Removes kubeboot's labels from a rolled-back Node, because they indicate that it runs haproxy."""

    node: str

    def check(self, view: View, values: Values) -> Check:
        labels = self._labels(view.api)
        return Drift(f"remove {', '.join(labels)} from {self.node}", "remove") if labels else Ok()

    def apply(self, target: Target, values: Values) -> None:
        patch = {"metadata": {"labels": dict.fromkeys(self._labels(target.api))}}
        target.api.patch_merge("v1", "Node", self.node, patch)

    def _labels(self, api: ApiView) -> list[str]:
        labels = (api.get("v1", "Node", self.node) or {}).get("metadata", {}).get("labels") or {}
        return [name for name in (LOCAL_LB[0], ADDRESS, IPV6_ADDRESS) if name in labels]
