"""The default StorageClass."""

from __future__ import annotations

from kubeboot.kube.clients.api import Object

IS_DEFAULT = "storageclass.kubernetes.io/is-default-class"
_ANNOTATIONS = (IS_DEFAULT, "storageclass.beta.kubernetes.io/is-default-class")


def is_default(storage_class: Object) -> bool:
    annotations = storage_class["metadata"].get("annotations") or {}
    return any(annotations.get(name) == "true" for name in _ANNOTATIONS)
