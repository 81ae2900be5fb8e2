"""Converts kubeadm's v1beta3 documents, in which flags are mappings and two timeouts are elsewhere."""

from __future__ import annotations

import dataclasses
from typing import Any

from kubeboot.config.problems import FieldPath, format_path
from kubeboot.config.yaml_document import Document

API_VERSION = "kubeadm.k8s.io/v1beta3"
_ARGUMENTS = ("extraArgs", "kubeletExtraArgs")


def with_argument_lists(doc: Document) -> Document:
    """Convert flags to lists, sorted as kubeadm does. Problems still refer to the original fields."""
    origins = dict(doc.origins)

    def convert(value: Any, path: FieldPath) -> Any:  # noqa: ANN401 - not validated yet
        if not isinstance(value, dict):
            return value
        if not path or path[-1] not in _ARGUMENTS:
            return {name: convert(inner, (*path, name)) for name, inner in value.items()}
        for number, name in enumerate(sorted(value)):
            origin = dataclasses.replace(origins.pop((*path, name)), field=format_path((*path, name)))
            origins.update({(*path, number, *rest): origin for rest in ((), ("name",), ("value",))})
        return tuple({"name": name, "value": value[name]} for name in sorted(value))

    return dataclasses.replace(doc, data=convert(doc.data, ()), origins=origins)
