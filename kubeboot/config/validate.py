"""Validates plain data as a ClusterSpec, and describes all problems in it."""

from __future__ import annotations

import types
import typing
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import pydantic
from pydantic_core import ErrorDetails

from kubeboot.config import yaml_document
from kubeboot.config.problems import (
    FieldPath,
    Origin,
    Problem,
    Suggestion,
    did_you_mean,
    nearest_origin,
    quote_value,
    with_origins,
)
from kubeboot.config.rules import all_rules
from kubeboot.config.spec import ClusterSpec, Model

_ROUNDS = 8
_SKIPPED_DEFAULT = "default_factory_not_called"
"""pydantic reports this for a default that depends on other fields, if any field before it is invalid."""
_OTHER_CHOICES: Mapping[FieldPath, str] = {
    ("networking", "podNetwork"): "use `none` for a pod network that you install yourself; "
    "see docs/pod-network.md",
}
"""The fix for a value that resembles none of a field's choices."""


def validate(
    data: Mapping[str, Any], origins: Mapping[FieldPath, Origin], *, partial: bool = False
) -> tuple[ClusterSpec | None, list[Problem]]:
    """Return the spec (None if a value has the wrong type) and all problems with their origins.

    Values of the wrong type are removed, and the rules check the rest, so that one run reports everything.
    With `partial`, that rest is returned instead of None.
    """
    problems: list[Problem] = []
    broken: set[FieldPath] = set()
    rest: dict[str, Any] = dict(data)
    for _ in range(_ROUNDS):
        try:
            spec = ClusterSpec.model_validate(rest, by_alias=True, by_name=False)
        except pydantic.ValidationError as error:
            details = [*_distinct(error.errors(include_url=False))]
            new = [
                detail for detail in details if not broken and detail["input"] is not yaml_document.UNREADABLE
            ]
            problems += [_to_problem(detail, origins) for detail in new]
            paths = [tuple(detail["loc"]) for detail in details]
            broken.update(paths)
            rest = _without(rest, paths)
            continue
        around = {path[:length] for path in broken for length in range(len(path))}
        violations = [
            problem
            for problem in all_rules.check(spec)
            if problem.path not in around
            and not any(problem.path[:length] in broken for length in range(len(problem.path) + 1))
        ]
        return None if broken and not partial else spec, [*problems, *with_origins(violations, origins)]
    return None, problems


def _distinct(details: list[ErrorDetails]) -> Iterator[ErrorDetails]:
    """A field for text or a number has an error for each, with the type after its path. One is enough."""
    places = {each["loc"] for each in details}
    for each in details:
        field = each["loc"][:-1]
        if {(*field, "str"), (*field, "int")} <= places and each["type"] != "extra_forbidden":
            yield from [each | {"loc": field}] if each["loc"][-1] == "str" else []
        elif each["type"] != _SKIPPED_DEFAULT:
            yield each


def _without(data: dict[str, Any], paths: Iterable[FieldPath]) -> dict[str, Any]:
    """Return the data without these paths. Lists are removed entirely, because indices would shift."""
    removed: dict[str | int, list[FieldPath]] = {}
    for path in paths:
        if not path:
            return {}
        removed.setdefault(path[0], []).append(path[1:])
    rest: dict[str, Any] = {}
    for key, value in data.items():
        if key not in removed:
            rest[key] = value
        elif isinstance(value, dict) and all(path and path[0] in value for path in removed[key]):
            rest[key] = _without(value, removed[key])
    return rest


def _to_problem(detail: ErrorDetails, origins: Mapping[FieldPath, Origin]) -> Problem:
    path: FieldPath = tuple(detail["loc"])
    origin = nearest_origin(path, origins)
    exact = origins.get(path)
    shown = quote_value(exact.raw if exact is not None and exact.raw is not None else detail["input"])
    message, fix = _explain(detail, shown, path)
    return Problem(path, message, fix, origin)


def _explain(detail: ErrorDetails, shown: str, path: FieldPath) -> tuple[str, str | Suggestion | None]:
    kind, value, context = detail["type"], detail["input"], detail.get("ctx", {})
    if kind == "extra_forbidden":
        known = field_names(path[:-1])
        return "unknown field", Suggestion(str(path[-1]), tuple(known), f"known: {', '.join(known)}")
    if kind == "missing":
        return "is missing", None
    if kind in _TYPES:
        return _wrong_type(kind, value, shown)
    if value is None:
        return "must have a value, but is empty", "set a value, or remove the line"
    if kind in _BOUNDS:
        limit = context.get("ge", context.get("le"))
        return f"must be {_BOUNDS[kind]} {limit}, but is {shown}", None
    if kind == "literal_error":
        expected = str(context.get("expected", "")).replace("'", "`")
        options = [word.strip("` ") for word in expected.replace(" or ", ",").split(",")]
        other = _OTHER_CHOICES.get(path)
        return f"{shown} is not one of {expected}", did_you_mean(str(value), options) or other
    if kind == "string_pattern_mismatch":
        bare = str(value).lstrip("-").partition("=")[0].lower()
        fix = f"write it without dashes and value: `{bare}`" if bare.replace("-", "").isalnum() else None
        return f"{shown} is not a valid flag name", fix
    return f"{shown}: {detail['msg'][:1].lower()}{detail['msg'][1:]}", None


_INTEGERS = ("int_type", "int_from_float")
_TYPES = {
    "string_type": "a string",
    **dict.fromkeys(_INTEGERS, "a whole number"),
    "bool_type": "true or false",
    "tuple_type": "a list",
    "dict_type": "a mapping",
    "model_type": "a mapping",
    "model_attributes_type": "a mapping",
}


_BOUNDS = {"greater_than_equal": "at least", "less_than_equal": "at most"}


def _wrong_type(kind: str, value: object, shown: str) -> tuple[str, str | None]:
    expected = _TYPES[kind]
    if value is None:
        return f"must be {expected}, but is empty", "set a value, or remove the line"
    message = f"must be {expected}, but {shown} is {yaml_document.type_name(value)} in YAML"
    if isinstance(value, float) and kind in _INTEGERS:
        return f"must be a whole number, but is {shown}", None
    if kind == "string_type" and not isinstance(value, dict | tuple):
        return message, f'quote it: "{shown.strip("`")}"'
    if kind == "tuple_type" and isinstance(value, str):
        return message, f"write `- {shown.strip('`')}` on a separate line"
    if isinstance(value, str) and kind in (*_INTEGERS, "bool_type"):
        return message, "remove the quotes" if value.isdigit() or value in ("true", "false") else None
    return message, None


def field_names(path: FieldPath) -> list[str]:
    """Return the names of the fields in a section, or an empty list if any name is allowed."""
    model: object = ClusterSpec
    for part in path:
        model = _type_at(model, part)
    if isinstance(model, type) and issubclass(model, Model):
        return [field.alias or name for name, field in model.model_fields.items()]
    return []


def _type_at(model: object, part: str | int) -> object:
    if isinstance(model, type) and issubclass(model, Model):
        by_alias = {field.alias or name: field.annotation for name, field in model.model_fields.items()}
        return _without_none(by_alias.get(str(part)))
    if isinstance(part, int) and typing.get_origin(model) is tuple:
        return _without_none(typing.get_args(model)[0])
    return None


def _without_none(annotation: object) -> object:
    """Return the annotation without `| None`."""
    if isinstance(annotation, types.UnionType) or typing.get_origin(annotation) is typing.Union:
        return next((a for a in typing.get_args(annotation) if a is not type(None)), None)
    return annotation
