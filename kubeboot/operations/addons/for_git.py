"""The objects of an addon as its next owner must apply them, so that nothing changes.

They are read from the cluster, because a template does not know everything that it has got: a mirror's
images, further tolerations, derived names, or the options and the release from before a hand-over.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Mapping

from kubeboot.base import errors, read_only
from kubeboot.base.quoting import arg
from kubeboot.components.optional_addons import enabled_addons, field_managers, objects, ownership
from kubeboot.config import addons
from kubeboot.config.derived import deep_merge
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects import cluster, edited_fields
from kubeboot.kube.records import addon_records
from kubeboot.kube.records.addon_records import ObjectKey, Record
from kubeboot.operations.addons.secret_content import SecretContent

_LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"
_NEED_SETTINGS = ("Job", "Pod")


@dataclasses.dataclass(frozen=True)
class Export:
    """The objects in an order that applies, and the reason for each one that is left out."""

    name: str
    objects: tuple[Object, ...]
    left_out: Mapping[ObjectKey, str]


def read(name: str, api: ApiView) -> Export:
    """Return an enabled addon's objects. Raise UsageProblem if there is no such addon."""
    spec = cluster.cluster_spec(api)
    name = addons.resolve_alias(name, spec)
    record = addon_records.read(api, name, whole=True)
    if record is None or not record.enabled:
        raise errors.UsageProblem(
            f"the cluster has no addon `{name}`, so there are no objects to print",
            hint=addons.core_component_hint(name)
            or f"`kubeboot addon list` shows the enabled ones; `kubeboot addon enable {arg(name)}` adds it",
            reason="KB_ADDON",
        )
    addon = addons.find(spec, name)
    rendered = {ObjectKey.of(obj): obj for obj in objects.load(addon, spec, {})}
    keys = sorted(record.objects, key=lambda key: (enabled_addons.rank(key), key.kind in _NEED_SETTINGS))
    wanted = [key for key in keys if addon.own or key.kind != "Secret"]
    read_only.ahead(*(functools.partial(api.get, *key) for key in wanted[1:16]))
    live = {key: found for key in wanted if (found := api.get(*key)) is not None}
    secret = SecretContent.of(addon, spec, rendered, live)
    printed, left_out = [], {}
    for key in keys:
        if key.kind == "Secret":
            left_out[key] = "it is a Secret"
        elif key not in live:
            left_out[key] = "it does not exist"
        elif (obj := _as_applied(live[key], rendered.get(key, {}), record)) is None:
            left_out[key] = "it belongs to another tool"
        elif secret.is_in(obj):
            left_out[key] = "it contains a secret value"
        else:
            printed.append(obj)
    return Export(name, tuple(printed), left_out)


def _as_applied(live: Object, rendered: Object, record: Record) -> Object | None:
    """Return the addon's part of an object. A field that someone has edited has its current value."""
    fields, foreign = field_managers.addon_fields(live, record), dict[str, object]()
    if not fields and not ownership.has_label(live):
        return None
    if not live["metadata"].get("managedFields"):
        return rendered or None
    for entry in live["metadata"]["managedFields"]:
        foreign = deep_merge(foreign, entry.get("fieldsV1") or {})
    for entry in edited_fields.entries_of_others(live):
        edited, _ = edited_fields.split_fields(entry.get("fieldsV1") or {}, _without_placeholders(rendered))
        fields = deep_merge(fields, edited)
    part = edited_fields.select(live, fields, foreign)
    identity = {name: live["metadata"][name] for name in ("name", "namespace") if name in live["metadata"]}
    metadata = {**identity, **part.pop("metadata", {})}
    (metadata.get("annotations") or {}).pop(_LAST_APPLIED, None)
    part.pop("status", None)
    if live["kind"] == "StatefulSet":  # The list is one field, which includes the server's additions.
        for claim in part.get("spec", {}).get("volumeClaimTemplates") or ():
            claim.pop("status", None)
            claim.get("metadata", {}).pop("creationTimestamp", None)
    return {"apiVersion": live["apiVersion"], "kind": live["kind"], "metadata": metadata, **part}


def _without_placeholders(value: object) -> object:
    """Drop the empty fields that a controller fills, such as a webhook's `caBundle`."""
    if isinstance(value, dict):
        kept = {name: inner for name, inner in value.items() if inner not in ("", [], {})}
        return {name: _without_placeholders(inner) for name, inner in kept.items()}
    return list(map(_without_placeholders, value)) if isinstance(value, list) else value
