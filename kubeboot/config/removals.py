"""Handles `null` in a configuration, which removes a setting from an existing cluster."""

from __future__ import annotations

import copy
from collections.abc import Container, Iterable, Iterator, Mapping
from typing import Any, TypeVar

from pydantic import BaseModel

from kubeboot.config.layers import Layer
from kubeboot.config.problems import FieldPath
from kubeboot.config.validate import field_names

M = TypeVar("M", bound=BaseModel)

_INCLUDED: Mapping[FieldPath, FieldPath] = {
    ("audit", "policyFile"): ("audit", "policy"),
    ("admission", "configFile"): ("admission", "config"),
    ("patches", "directory"): ("patches", "inline"),
    ("addonTemplates", "directory"): ("addonTemplates", "inline"),
}
"""Fields that refer to a file or directory, and the fields in which the cluster stores that content."""
_WITH_REQUIRED_FIELDS = (("etcd", "snapshots", "s3"), ("etcd", "external"), ("loadBalancer", "virtualIP"))


def has_required_fields(path: FieldPath) -> bool:
    """Return whether this section is either absent, or needs some of its fields."""
    return path in _WITH_REQUIRED_FIELDS or path[:-1] == ("addonTemplates", "inline")


def paths_in(data: Mapping[str, Any], at: FieldPath = ()) -> Iterator[FieldPath]:
    """Yield the path of each field and key. A reference to a file stands for the field with its content."""
    for key, value in data.items():
        yield _INCLUDED.get((*at, key), (*at, key))
        if isinstance(value, dict):
            yield from paths_in(value, (*at, key))


def extract(layer: Layer) -> tuple[Layer, tuple[FieldPath, ...]]:
    """Return the layer without its `null` values, and the paths of those values.

    An unknown field is kept, so that validation reports it. So is a key without any value: YAML reads it as
    null too, but it is usually a section whose lines were commented out.
    """

    def find(data: Mapping[str, Any], at: FieldPath) -> Iterator[FieldPath]:
        for key, value in data.items():
            path = (*at, key)
            if isinstance(value, dict):
                yield from find(value, path)
            elif value is None:
                origin, known = layer.origins.get(path), field_names(at)
                if not (origin and origin.raw == "") and (not known or key in known):
                    yield path

    found = dict.fromkeys(find(layer.data, ()))
    return strip(layer, found), tuple(found)


def strip(layer: Layer, paths: Container[FieldPath]) -> Layer:
    """Return the layer without the values at these paths."""

    def without(data: Mapping[str, Any], at: FieldPath) -> dict[str, Any]:
        kept = ((key, value) for key, value in data.items() if (*at, key) not in paths)
        return {key: without(value, (*at, key)) if isinstance(value, dict) else value for key, value in kept}

    origins = {path: origin for path, origin in layer.origins.items() if path not in paths}
    return Layer(without(layer.data, ()), origins)


def insert(document: Mapping[str, Any], paths: Iterable[FieldPath]) -> dict[str, Any]:
    """Return the document with `null` at these paths, as it was before `extract`."""
    return with_values(document, dict.fromkeys(paths).items())


def with_values(document: Mapping[str, Any], values: Iterable[tuple[FieldPath, object]]) -> dict[str, Any]:
    """Return the document with these values at their paths."""
    result = copy.deepcopy(dict(document))
    for (*parents, name), value in values:
        section = result
        for parent in parents:
            section = section.setdefault(str(parent), {})
        section[str(name)] = copy.deepcopy(value)
    return result


def covers(paths: Iterable[FieldPath], *field: str) -> bool:
    """Return whether the field is removed, either directly or with its section."""
    return any(path == field[: len(path)] for path in paths)


def apply(model: M, paths: Iterable[FieldPath], defaults: M) -> M:
    """Return the model without these settings. A field is reset to `defaults`; a mapping loses the key."""
    for path in paths:
        model = _remove(model, _INCLUDED.get(path, path), defaults)
    return model


def _remove(value: Any, path: FieldPath, defaults: object) -> Any:  # noqa: ANN401 - any part of a spec
    key, rest = path[0], path[1:]
    if isinstance(value, BaseModel):
        for name, field in type(value).model_fields.items():
            if (field.alias or name) == key and (rest or not field.is_required()):
                default = getattr(defaults, name, field.default)
                inner = _remove(getattr(value, name), rest, default) if rest else default
                return value.model_copy(update={name: inner})
    # A null that the cluster has stored is kept, because removing it would restart a component.
    if not isinstance(value, dict) or value.get(key) is None:
        return value
    if rest:
        return {**value, key: _remove(value[key], rest, None)}
    return {name: inner for name, inner in value.items() if name != key}
