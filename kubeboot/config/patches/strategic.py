"""Strategic merge patch for pods and workloads: lists of objects are merged by a key."""

from __future__ import annotations

import copy
from collections.abc import Mapping, Sequence
from typing import Any

POD: Mapping[str, str] = {
    "containers": "name",
    "initContainers": "name",
    "ephemeralContainers": "name",
    "volumes": "name",
    "env": "name",
    "volumeMounts": "mountPath",
    "volumeDevices": "devicePath",
    "ports": "containerPort",
    "imagePullSecrets": "name",
    "hostAliases": "ip",
    "topologySpreadConstraints": "topologyKey",
    "schedulingGates": "name",
    "resourceClaims": "name",
}
"""The merge keys of lists, as in Kubernetes' types. Other lists are replaced."""

_DIRECTIVE = "$patch"
_RETAIN = "$retainKeys"


def merge(target: Any, changes: Any, keys: Mapping[str, str], at: str = "") -> Any:  # noqa: ANN401 - JSON
    """Merge changes into the target, or raise ValueError. `keys` is POD or empty."""
    if not isinstance(changes, Mapping) or not isinstance(target, Mapping):
        return _new_value(changes, at)
    match changes.get(_DIRECTIVE):
        case None | "merge":
            return _merge_mapping(target, changes, keys, at)
        case "replace":
            return _new_value({k: v for k, v in changes.items() if k != _DIRECTIVE}, at)
        case other:
            raise ValueError(f"{at or 'the document'}: `$patch: {other}` is not supported here")


def _merge_mapping(
    target: Mapping[str, Any], changes: Mapping[str, Any], keys: Mapping[str, str], at: str
) -> dict[str, Any]:
    merged = dict(target)
    for name, value in changes.items():
        path = f"{at}.{name}" if at else str(name)
        if name in (_DIRECTIVE, _RETAIN):
            continue
        if str(name).startswith("$"):
            raise ValueError(f"{path} is not supported; use a patch of type json")
        if value is None or (isinstance(value, Mapping) and value.get(_DIRECTIVE) == "delete"):
            merged.pop(name, None)
        elif isinstance(value, list) and name in keys and isinstance(merged.get(name), list):
            merged[name] = _merge_list(merged[name], value, keys, path)
        else:
            merged[name] = merge(merged.get(name), value, keys, path)
    return _retain_keys(merged, changes, at)


def _retain_keys(merged: dict[str, Any], changes: Mapping[str, Any], at: str) -> dict[str, Any]:
    if _RETAIN not in changes:
        return merged
    kept = changes[_RETAIN]
    if not isinstance(kept, list):
        raise ValueError(f"{at}: `$retainKeys` must be a list of fields")
    return {name: value for name, value in merged.items() if name in kept}


def _merge_list(target: Sequence[Any], changes: Sequence[Any], keys: Mapping[str, str], at: str) -> list[Any]:
    if {_DIRECTIVE: "replace"} in changes:
        return [_new_value(item, at) for item in changes if item != {_DIRECTIVE: "replace"}]
    key, merged = keys[at.rpartition(".")[2]], list(target)
    for change in changes:
        index = _find(merged, change, key, at)
        is_delete = change.get(_DIRECTIVE) == "delete"
        if index is None and not is_delete:
            merged.append(_new_value({k: v for k, v in change.items() if k != _DIRECTIVE}, at))
        elif index is not None and is_delete:
            del merged[index]
        elif index is not None:
            merged[index] = merge(merged[index], change, keys, f"{at}[{change[key]}]")
    return merged


def _find(items: Sequence[Any], change: object, key: str, at: str) -> int | None:
    if not isinstance(change, Mapping) or key not in change:
        raise ValueError(f"{at}: every item of the patch needs its `{key}`")
    matches = [n for n, item in enumerate(items) if item.get(key) == change[key]]
    if len(matches) > 1:
        raise ValueError(f"{at}: {len(matches)} items have `{key}: {change[key]}`; use a patch of type json")
    return matches[0] if matches else None


def _new_value(value: Any, at: str) -> Any:  # noqa: ANN401
    """Return a new value without its nulls. Raise ValueError for directives, which have no effect in it."""
    if isinstance(value, Mapping):
        for name in value:
            if str(name).startswith("$"):
                raise ValueError(f"{at}: `{name}` has no effect on a new value")
        return {name: _new_value(inner, f"{at}.{name}") for name, inner in value.items() if inner is not None}
    return [_new_value(item, at) for item in value] if isinstance(value, list) else copy.deepcopy(value)
