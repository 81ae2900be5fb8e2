"""Decides which objects belong to an addon. Only those are changed and removed with it."""

from __future__ import annotations

import dataclasses
import functools
import re
from collections.abc import Iterable, Mapping
from typing import Any

from kubeboot.kube.clients.api import FIELD_MANAGER, ApiError, ApiView, Object
from kubeboot.kube.objects import namespaces
from kubeboot.kube.objects.names import shortened
from kubeboot.kube.objects.selectors import selects
from kubeboot.kube.records import addon_records
from kubeboot.kube.records.addon_records import LABEL, ObjectKey, Record

CRD = ("apiextensions.k8s.io/v1", "CustomResourceDefinition")
CLAIM = ("v1", "PersistentVolumeClaim")
VOLUME = "PersistentVolume"
_CREATORS = (FIELD_MANAGER, "kube-controller-manager")
"""kubeboot, and the controllers that create pods, endpoints and claims for its objects."""
_POLICY = "helm.sh/resource-policy"
_NAMES_SHOWN = 4
_NOT_FOUND = 404


def is_made_by_kubeboot(live: Object) -> bool:
    """Return whether kubeboot created an object for an addon. The label alone does not prove that.

    An existing object may have been given the label. The creator of an object owns the map of its labels
    (`metadata.managedFields`); programs that change a part of it later do not.
    """
    meta = live["metadata"]
    return has_label(live) and not any(map(_is_other_creator, meta.get("managedFields") or ()))


def has_label(live: Object) -> bool:
    """Return whether an object has the label of any addon."""
    return LABEL in (live["metadata"].get("labels") or {})


def is_kept(live: Object) -> bool:
    """Return whether an object has the annotation that keeps Helm from deleting it."""
    return str((live["metadata"].get("annotations") or {}).get(_POLICY)).strip().lower() == "keep"


def _is_other_creator(entry: Mapping[str, Any]) -> bool:
    labels = ((entry.get("fieldsV1") or {}).get("f:metadata") or {}).get("f:labels") or {}
    is_creator = bool(labels) if entry.get("operation") == "Apply" else "." in labels
    return is_creator and entry.get("manager") not in _CREATORS


def claims(api: ApiView, record: Record) -> tuple[Object, ...]:
    """Return the addon's PersistentVolumeClaims: those in its template, and those of its StatefulSets."""
    found = [api.get(*ObjectKey.of(claim)) for claim in api.list(*CLAIM, labels=f"{LABEL}={record.name}")]
    made = [claim for claim in found if claim is not None and is_made_by_kubeboot(claim)]
    for key in record.objects:
        if key.kind == "StatefulSet" and (live := api.get(*key)) is not None and is_made_by_kubeboot(live):
            made += [claim for claim in claims_of(api, live) if not has_label(claim)]
    return tuple(made)


def claims_of(api: ApiView, stateful_set: Object) -> tuple[Object, ...]:
    """Return the claims that a StatefulSet has created for its pods."""
    meta, spec = stateful_set["metadata"], stateful_set["spec"]
    templates = (template["metadata"]["name"] for template in spec.get("volumeClaimTemplates") or ())
    names = re.compile(f"({'|'.join(map(re.escape, templates))})-{re.escape(meta['name'])}-[0-9]+")
    return tuple(
        claim
        for claim in api.list(*CLAIM, meta["namespace"])
        if names.fullmatch(claim["metadata"]["name"]) and selects(spec["selector"], claim)
    )


def custom_objects(api: ApiView, definition: Object) -> tuple[Object, ...]:
    """Return the objects of a custom kind."""
    spec = definition["spec"]
    version = next(version["name"] for version in spec["versions"] if version.get("storage"))
    try:
        return tuple(api.list(f"{spec['group']}/{version}", spec["names"]["kind"]))
    except ApiError as error:
        if error.status != _NOT_FOUND:
            raise
        return ()  # the API server is about to remove this kind


@dataclasses.dataclass(frozen=True)
class Leftovers:
    """Decides which objects are kept when an addon is removed. `volumes`: its volumes are deleted too."""

    api: ApiView
    record: Record
    volumes: bool = False
    keep: frozenset[ObjectKey] = frozenset()
    """The objects that are still wanted, and therefore still need their namespaces and kinds."""
    is_update: bool = False
    """The addon stays, so an object is deleted because it has left the addon's files."""

    def reason(self, live: Object) -> str | None:
        """Return why this object of the addon is kept; None if it is deleted."""
        key = ObjectKey.of(live)
        if not is_made_by_kubeboot(live):
            return "kubeboot did not create it"
        if is_kept(live):
            return f"it has the annotation {_POLICY}: keep"
        if users := [name for name, objects in self._other_addons.items() if key in objects]:
            return f"it is also part of {', '.join(users)}"
        if key.kind == CLAIM[1] and not self.volumes:
            return "it holds data; `kubectl delete pvc` or `addon disable --delete-volumes` deletes it"
        if key.kind == VOLUME and not self.volumes and (not self.is_update or self._is_claimed(live)):
            return "it holds data; `kubectl delete pv` deletes it"
        if key.kind == CRD[1]:
            found = custom_objects(self.api, live)
            unowned = (obj for obj in found if not obj["metadata"].get("ownerReferences"))
            return _list((obj for obj in unowned if not self._is_deleted(obj, ())), "it is still used by {}")
        if key.kind == "Namespace" and "deletionTimestamp" not in live["metadata"]:
            return _list(self._contents(key.name), "it still contains {}")
        return None

    def is_remembered(self, live: Object) -> bool:
        """Return whether a kept object belongs to this addon alone, so that it can be removed later."""
        is_shared = any(ObjectKey.of(live) in objects for objects in self._other_addons.values())
        return is_made_by_kubeboot(live) and not is_shared and self.reason(live) is not None

    def _is_claimed(self, volume: Object) -> bool:
        claim = volume["spec"].get("claimRef") or {}
        return "name" in claim and self.api.get(*CLAIM, claim["name"], claim.get("namespace")) is not None

    @functools.cached_property
    def _wanted(self) -> frozenset[str]:
        shared = (key for keys in self._other_addons.values() for key in keys)
        return frozenset(key.stable_name for key in (*self.keep, *shared))

    @functools.cached_property
    def _other_addons(self) -> Mapping[str, tuple[ObjectKey, ...]]:
        records = addon_records.read_all(self.api)
        return {each.name: each.objects for each in records if each.enabled and each.name != self.record.name}

    def _contents(self, namespace: str) -> tuple[Object, ...]:
        """Return the objects in a namespace other than the addon's objects and their dependents."""
        services = (key.name.partition(".") for key in self.record.objects if key.kind == "APIService")
        ending = frozenset(f"{group}/{version}" for version, _, group in services)
        found = namespaces.contents(self.api, namespace, ending)
        uids = {obj["metadata"].get("uid") for obj in found}
        deleted = claims(self.api, self.record) if self.volumes else ()
        going = {ObjectKey.of(claim) for claim in deleted if not is_kept(claim)}
        return tuple(
            obj for obj in found if ObjectKey.of(obj) not in going and not self._is_deleted(obj, uids)
        )

    def _is_deleted(self, obj: Object, uids: Iterable[object]) -> bool:
        """Return whether an object is deleted with the addon, or depends on another object in `uids`."""
        meta = obj["metadata"]
        if owners := meta.get("ownerReferences"):
            return all(owner["uid"] in uids or not self._exists(owner, meta) for owner in owners)
        if obj["kind"] == CLAIM[1] or (meta.get("labels") or {}).get(LABEL) != self.record.name:
            return False
        if ObjectKey.of(obj).stable_name in self._wanted:
            return False
        live = self.api.get(*ObjectKey.of(obj))  # a list has no managedFields
        return live is None or (is_made_by_kubeboot(live) and not is_kept(live))

    def _exists(self, owner: Mapping[str, str], meta: Mapping[str, Any]) -> bool:
        live = self.api.get(owner["apiVersion"], owner["kind"], owner["name"], meta["namespace"])
        return live is not None and live["metadata"].get("uid") == owner["uid"]


def _list(objects: Iterable[Object], text: str) -> str | None:
    names = [str(ObjectKey.of(obj)) for obj in objects]
    return text.format(shortened(names, _NAMES_SHOWN)) if names else None
