"""Reads the flags of a component's command line as the component does: pflag in Kubernetes, flag in etcd."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Mapping

_SWITCHES = ("bool", "version")
"""Types of flags that need no value, and therefore do not consume the next word."""


def read_flags(words: Iterable[str], types: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield the name and value of each flag. `types` maps each known flag to the type of its value."""
    rest = iter(words)
    for word in rest:
        if word == "--":
            return
        name, has_value, value = word.removeprefix("-").removeprefix("-").partition("=")
        if not word.startswith("-") or not name:
            continue
        name = name.replace("_", "-")
        if name not in types and name[0] in types and not word.startswith("--"):
            name, has_value, value = name[0], "=", word[2:]
        if not has_value:
            value = "true" if types.get(name, "bool") in _SWITCHES else next(rest, "")
        yield name, value


def read_variable(text: str, name: str) -> list[str] | None:
    """Return the words of a variable in a systemd environment file, or None if it is not set there."""
    values = [value for key, _, value in (line.partition("=") for line in text.splitlines()) if key == name]
    if not values:
        return None
    try:
        return [word for value in shlex.split(values[-1]) for word in shlex.split(value)]
    except ValueError:
        return []
