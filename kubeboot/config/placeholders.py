"""Handles `***` in a configuration, which stands for a secret that the cluster has stored.

A setting with a placeholder is taken out of the configuration, so it keeps its value like an omitted one.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Mapping
from typing import Any

from kubeboot.config import derived, removals, url_credentials
from kubeboot.config.layers import Layer
from kubeboot.config.problems import ConfigProblems, FieldPath, Problem
from kubeboot.config.secret_settings import HIDDEN
from kubeboot.config.spec import ClusterSpec, tuples_to_lists

_HINT = f"write the real values in place of `{HIDDEN}`"
_MARKERS = ("content", "healthCheck")
"""In these fields of pools and hosts, the asterisks are `spec.NOT_STORED`, and stay."""


def are_in(value: object, ignored: Container[str] = ()) -> bool:
    """Return whether the value has a placeholder, at any depth, other than in the ignored fields."""
    if isinstance(value, dict):
        return any(are_in(inner, ignored) for key, inner in value.items() if key not in ignored)
    if isinstance(value, list | tuple):
        return any(are_in(inner, ignored) for inner in value)
    return value == HIDDEN or HIDDEN in url_credentials.find(value)


def extract(layer: Layer) -> tuple[Layer, dict[FieldPath, Any]]:
    """Return the layer without the settings that have a placeholder, and those settings by their paths."""

    def find(data: Mapping[str, Any], at: FieldPath) -> Iterator[tuple[FieldPath, Any]]:
        for key, value in data.items():
            if isinstance(value, dict) and at != ("pools",) and not removals.has_required_fields((*at, key)):
                yield from find(value, (*at, key))
            elif are_in(value, _MARKERS if (*at, key)[0] in ("pools", "hosts") else ()):
                yield (*at, key), tuples_to_lists(value)

    found = dict(find(layer.data, ()))
    return removals.strip(layer, found), found


def insert(document: Mapping[str, Any], spec: ClusterSpec) -> dict[str, Any]:
    """Return the spec's document with its placeholders, as it was before `extract`."""
    return removals.with_values(document, spec.notation.placeholders.items())


def explain(problem: Problem, found: Mapping[FieldPath, Any]) -> bool:
    """Return whether the problem may be due to a missing addon or option that the cluster has."""
    addons = {("addons", path[2]) for path in found if path[:2] == ("addonTemplates", "inline") and path[2:]}
    return problem.path in found or problem.path[:2] in addons


def require_none(spec: ClusterSpec) -> None:
    """Raise ConfigProblems if the settings of a new cluster have placeholders."""
    _refuse(spec, lambda path: True, "but a new cluster has no stored secret that it could stand for")


def require_stored(spec: ClusterSpec, shown: Mapping[str, Any], *, has_addons: bool) -> None:
    """Raise ConfigProblems unless each setting with a placeholder is the one in the cluster's document."""

    def differs(path: FieldPath) -> bool:
        is_known = has_addons or path[0] not in ("addons", "addonTemplates")
        return is_known and derived.value_at(shown, map(str, path)) != spec.notation.placeholders[path]

    _refuse(spec, differs, "which keeps the whole stored setting, but the cluster has another one or none")


def _refuse(spec: ClusterSpec, is_wrong: Callable[[FieldPath], bool], why: str) -> None:
    if paths := list(filter(is_wrong, spec.notation.placeholders)):
        raise ConfigProblems(
            [Problem(path, f"has the placeholder `{HIDDEN}`, {why}") for path in paths], _HINT
        )
