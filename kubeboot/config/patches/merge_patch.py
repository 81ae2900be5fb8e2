"""Computes the JSON merge patch (RFC 7386) that turns one document into another."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def between(before: Mapping[str, Any], after: Mapping[str, Any]) -> dict[str, Any]:
    """Return the patch. None removes a field. Mappings are compared field by field, and lists as a whole."""
    patch: dict[str, Any] = {name: None for name in before if name not in after}
    for name, value in after.items():
        old = before.get(name)
        if old != value:
            is_nested = isinstance(old, Mapping) and isinstance(value, Mapping)
            patch[name] = between(before[name], value) if is_nested else value
    return patch
