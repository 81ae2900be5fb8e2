"""Normalizes pods and workloads for comparison, and builds patches that preserve their fields."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from kubeboot.config.patches import strategic
from kubeboot.operations.adopt.comparison import intended
from kubeboot.operations.adopt.comparison.differences import Difference, Path, Rule, find_rule

_CONTAINERS = ("containers", "initContainers")
_KEYS = {name: strategic.POD[name] for name in (*_CONTAINERS, "env", "volumes", "volumeMounts")}
_PROBES = ("livenessProbe", "readinessProbe", "startupProbe")
_UNSET = (("readOnly", False), ("type", ""), ("value", ""))
_GROUPS = {**dict.fromkeys((*_PROBES, "ports"), "probes"), "securityContext": "securityContext"}
"""Fields that only work together. If the user has changed one, its whole group is preserved."""


def normalize(document: Mapping[str, Any]) -> dict[str, Any]:
    """Return the document with its lists of named items, and its containers' flags, as mappings."""
    fields = {name: value for name, value in document.items() if (name, value) not in _UNSET and value != []}
    for name, value in fields.items():
        if isinstance(value, Mapping):
            fields[name] = normalize(value)
        elif isinstance(value, list) and name in _KEYS:
            read = _normalize_container if name in _CONTAINERS else normalize
            fields[name] = {
                key: read({**item, _KEYS[name]: key}) for key, item in _by_key(name, value).items()
            }
    return fields


def _by_key(name: str, items: Iterable[Mapping[str, Any]]) -> dict[str, Mapping[str, Any]]:
    return {posixpath.normpath(str(item.get(_KEYS[name], "*"))): item for item in items}


def _normalize_container(container: Mapping[str, Any]) -> dict[str, Any]:
    """Normalize a container. A probe's named port becomes NAME=NUMBER."""
    fields = normalize(container)
    if words := (*(fields.get("command") or ()), *(fields.pop("args", None) or ())):
        fields["command"] = _normalize_command(map(str, words))
    numbers = {port.get("name"): port.get("containerPort") for port in fields.get("ports") or ()}
    for request in filter(None, ((fields.get(probe) or {}).get("httpGet") for probe in _PROBES)):
        if isinstance(port := request.get("port"), str):
            request["port"] = f"{port}={numbers.get(port)}"
    return fields


def _normalize_command(words: Iterable[str]) -> dict[str, str]:
    """Return the values of each flag, and the words before the first flag as `program`."""
    values: dict[str, list[str]] = {}
    name = "program"
    for word in words:
        if word.startswith("-"):
            flag, *value = word.lstrip("-").split("=", 1)
            name = f"--{flag}"
            values.setdefault(name, []).extend(value)
        else:
            values.setdefault(name, []).append(word)
    return {name: " ".join(each) if each else "true" for name, each in values.items()}


def keeping_patch(
    found: Mapping[str, Any],
    planned: Mapping[str, Any],
    differences: Iterable[Difference],
    requested: Sequence[Rule],
) -> dict[str, Any]:
    """Return the strategic merge patch for `planned` that reverts the unwanted differences."""
    unrequested = [each for each in differences if not find_rule(each, requested)]
    groups = {_group(each.path) for each in unrequested if not find_rule(each, intended.CHANGES)}
    return _restore(found, planned, [each.path for each in unrequested if _group(each.path) in groups])


def _group(path: Path) -> Path:
    return next(((*path[:n], _GROUPS[name]) for n, name in enumerate(path) if name in _GROUPS), path)


def _by_first(paths: Iterable[Path]) -> dict[str, list[Path]]:
    grouped: dict[str, list[Path]] = {}
    for path in paths:
        grouped.setdefault(path[0], []).append(path[1:])
    return grouped


def _restore(found: Mapping[str, Any], planned: Mapping[str, Any], paths: Iterable[Path]) -> dict[str, Any]:
    patch: dict[str, Any] = {}
    for name, below in _by_first(paths).items():
        old, new = found.get(name), planned.get(name)
        if name == "command":
            patch |= {field: found.get(field) for field in ("command", "args")}
        elif isinstance(old, Mapping) and isinstance(new, Mapping):
            patch[name] = _restore(old, new, below)
        elif isinstance(old, list) and isinstance(new, list) and name in _KEYS:
            patch[name] = _restore_items(name, _by_key(name, old), _by_key(name, new), below)
        elif name == "ports" and isinstance(old, list) and new:
            patch[name] = [{"$patch": "replace"}, *old]
        else:
            patch[name] = old
    return patch


def _restore_items(
    name: str, found: Mapping[str, Any], planned: Mapping[str, Any], paths: Iterable[Path]
) -> list[Mapping[str, Any]]:
    items: list[Mapping[str, Any]] = []
    for key, below in _by_first(paths).items():
        if key in planned:
            changes = _restore(found[key], planned[key], below) if key in found else {"$patch": "delete"}
            items.append({_KEYS[name]: planned[key][_KEYS[name]], **changes})
        else:
            items.append(found[key])
    return items
