"""JSON Patch (RFC 6902) and JSON Merge Patch (RFC 7386) for plain data; errors are ValueErrors."""

from __future__ import annotations

import copy
import re
from collections.abc import Mapping, Sequence
from typing import Any

_FIELDS = {
    "add": ("path", "value"), "remove": ("path",), "replace": ("path", "value"),
    "move": ("from", "path"), "copy": ("from", "path"), "test": ("path", "value"),
}  # fmt: skip
_FAILURES = {
    "add": "`{path}` is not a place in an existing mapping or list",
    "remove": "`{path}` is not an existing field or list item",
    "replace": "`{path}` is not an existing field or list item",
    "move": "`{source}` does not exist, or `{path}` is not a place in a mapping or list outside it",
    "copy": "`{source}` does not exist, or `{path}` is not a place in an existing mapping or list",
    "test": "`{path}` does not have the value that `test` expects",
}


def patch(target: object, operations: object) -> Any:  # noqa: ANN401 - JSON
    """Apply a list of operations to a copy of the target."""
    if not isinstance(operations, Sequence) or isinstance(operations, str):
        raise ValueError("a JSON patch must be a list of operations")
    patched = copy.deepcopy(target)
    for number, operation in enumerate(operations, 1):
        try:
            patched = _apply_operation(patched, operation)
        except ValueError as error:
            raise ValueError(f"operation {number}: {error}") from None
    return patched


def merge(target: object, changes: object) -> Any:  # noqa: ANN401
    """Merge changes into the target. null removes a field, and any value except a mapping replaces it."""
    if not isinstance(changes, Mapping):
        return copy.deepcopy(changes)
    merged = dict(target) if isinstance(target, Mapping) else {}
    for key, value in changes.items():
        if value is None:
            merged.pop(key, None)
        else:
            merged[key] = merge(merged.get(key), value)
    return merged


def _apply_operation(target: object, operation: object) -> object:
    """Errors never include jsonpatch's messages, which print the document with its secrets."""
    import jsonpatch

    if not isinstance(operation, Mapping):
        raise ValueError("is not a mapping of `op`, `path` and `value`")
    name, path = str(operation.get("op")), operation.get("path")
    if name not in _FIELDS:
        raise ValueError(f"`{name}` is not one of {', '.join(_FIELDS)}")
    step = dict(operation)
    for field in _FIELDS[name]:
        if field not in step:
            raise ValueError(f"has no `{field}`")
        if field != "value":
            step[field] = _pointer(step[field], field)
    steps = [step]
    if name == "replace" and path:
        # The key moves to the end of its mapping. Another order would change the files of running components.
        steps = [{**step, "op": "remove"}, {**step, "op": "add"}]
    try:
        return jsonpatch.apply_patch(target, steps, in_place=True)
    except (jsonpatch.JsonPatchException, jsonpatch.JsonPointerException):
        raise ValueError(_FAILURES[name].format(path=path, source=operation.get("from"))) from None


def _pointer(text: object, field: str) -> str:
    """Like kubeadm, and unlike jsonpatch, take a `~` that begins no escape literally."""
    if not isinstance(text, str) or text[:1] not in ("", "/"):
        raise ValueError(f"`{field}` is not a pointer like /spec/containers/0")
    return re.sub("~(?![01])", "~0", text)
