"""Applies patches to manifests and component configs, as kubeadm does."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from kubeboot.base import errors, yaml_text
from kubeboot.config.derived import value_at
from kubeboot.config.patches import json_patch, strategic
from kubeboot.config.spec import ClusterSpec, Patch

KUBELET = "kubeletconfiguration"
COREDNS = "corednsdeployment"
_FIXED = (("apiVersion",), ("kind",), ("metadata", "name"), ("metadata", "namespace"))


def for_target(spec: ClusterSpec, target: str) -> tuple[Patch, ...]:
    """Return the patches for a target, in order."""
    return tuple(patch for patch in spec.patches.inline if patch.target == target)


def apply(target: Mapping[str, Any], patches: Iterable[Patch]) -> dict[str, Any]:
    """Apply patches to a document. Raise ConfigInvalid (KB_PATCH) if one cannot be applied."""
    patched: Any = dict(target)
    for patch in patches:
        try:
            for change in yaml_text.load_all(patch.patch):
                patched = _apply_one(patched, patch, change)
            _require_same_object(target, patched)
        except ValueError as error:
            raise errors.ConfigInvalid(
                f"the {patch.type} patch of {patch.target} cannot be applied: {error}",
                hint="`kubeboot config print --effective` shows all patches",
                reason="KB_PATCH",
            ) from None
    return dict(patched)


def _apply_one(target: Any, patch: Patch, change: Any) -> Any:  # noqa: ANN401 - JSON
    if patch.type == "json":
        return json_patch.patch(target, change)
    if not isinstance(change, Mapping):
        raise ValueError(f"a {patch.type} patch must be a mapping")
    if patch.type == "merge":
        return json_patch.merge(target, change)
    return strategic.merge(target, change, {} if patch.target == KUBELET else strategic.POD)


def _require_same_object(before: Mapping[str, Any], after: object) -> None:
    """Raise ValueError if the patch changes a field that identifies the object."""
    for path in _FIXED:
        if value_at(before, path) != value_at(after, path):
            raise ValueError(f"it changes {'.'.join(path)}, which identifies the object")
