"""Checks the API objects that a user has written, as far as kubeboot reads them."""

from __future__ import annotations

import functools
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

WORKLOADS = ("DaemonSet", "Deployment", "StatefulSet")
MAX_OBJECT_BYTES = 3 << 19
"""etcd's default limit for a request. A dry run does not check it."""


def without_lists(documents: Iterable[Any]) -> Iterator[Any]:
    """Yield the documents, replacing each List or ConfigMapList with its items, as kubectl does."""
    for document in documents:
        kind = str(document.get("kind")) if isinstance(document, dict) else ""
        if kind != "List" and not (kind.endswith("List") and "items" in document):
            yield document
            continue
        items = document.get("items") or []
        implied = {"apiVersion": document.get("apiVersion"), "kind": kind.removesuffix("List")}
        for item in items if isinstance(items, list) else [items]:
            yield from without_lists([implied | item if isinstance(item, dict) else item])


def require_object(obj: Any, names: Sequence[str] = ("name",)) -> None:  # noqa: ANN401 - not validated yet
    """Raise ValueError if a field that kubeboot reads has the wrong type. The error quotes no values."""
    fields = obj if isinstance(obj, dict) else {}
    meta = fields["metadata"] if isinstance(fields.get("metadata"), dict) else {}
    kind, name = fields.get("kind"), next(filter(None, map(meta.get, names)), None)
    if not all(isinstance(each, str) and each for each in (fields.get("apiVersion"), kind, name)):
        found = f"a {kind}" if kind else f"one with {', '.join(list(fields)[:5]) or 'no fields'}"
        raise ValueError(f"a document needs apiVersion, kind and metadata.name as strings: {found}")
    paths = ["metadata.labels", "metadata.annotations"]
    if kind in WORKLOADS:
        paths += "spec", "spec.template", "spec.template.metadata", "spec.template.metadata.labels"
    elif kind in ("APIService", "CustomResourceDefinition"):
        paths += "spec", "spec.names"
    for path in paths:
        value = functools.reduce(lambda outer, part: (outer or {}).get(part), path.split("."), obj)
        if not isinstance(value, dict) and (value or path in ("spec", "spec.template")):
            raise ValueError(f"{path} of {kind} {name} must be a mapping")
    if not isinstance(meta.get("namespace") or "", str):
        raise ValueError(f"metadata.namespace of {kind} {name} must be a string")
    versions = (obj["spec"].get("versions") or []) if kind == "CustomResourceDefinition" else []
    if not isinstance(versions, list) or not all(isinstance(each, dict) for each in versions):
        raise ValueError(f"spec.versions of {kind} {name} must be a list of mappings")


def require_storable(obj: Mapping[str, Any]) -> None:
    """Raise ValueError for an object that is too large for etcd."""
    if len(json.dumps(obj, separators=(",", ":"), ensure_ascii=False).encode()) > MAX_OBJECT_BYTES:
        name, limit = obj["metadata"].get("name"), MAX_OBJECT_BYTES / (1 << 20)
        raise ValueError(f"{obj['kind']} {name} is larger than etcd's limit of {limit} MiB per object")
