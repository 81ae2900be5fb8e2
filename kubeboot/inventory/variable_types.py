"""Converts the values of variables for a cluster, which must never receive Python's spelling of a value."""

from __future__ import annotations

import ast
import contextlib
import json
from collections.abc import Mapping


def text(value: object, what: str, *, allow_boolean: bool = False) -> str:
    """Return a scalar as YAML spells it. For other values, raise a ValueError that starts with `what`."""
    if isinstance(value, bool) and allow_boolean:
        return json.dumps(value)
    for kind, name in (
        (type(None), "null"),
        (bool, "a boolean"),
        (Mapping, "a mapping"),
        (list | tuple | set, "a list"),
        (bytes, "binary data"),
    ):
        if isinstance(value, kind):
            raise ValueError(f"{what} is {name}, but must be a string")
    return str(value)


def structure(value: object) -> object:
    """Parse a mapping or list that an INI file or a template gives as text. Errors raise ValueError.

    Templates write such values in Python's syntax, whose `None` would be a string in YAML.
    """
    if not isinstance(value, str):
        return value
    from kubeboot.base import yaml_text  # imported late, so that it does not delay the start of Ansible

    parsed = yaml_text.load_untrusted(value)
    if "None" in value:
        with contextlib.suppress(ValueError, SyntaxError, TypeError, RecursionError):
            return ast.literal_eval(value.strip())
    return parsed
