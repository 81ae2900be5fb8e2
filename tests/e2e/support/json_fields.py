"""Compare the JSON output of two versions of kubeboot. Fields may be added, but not removed or retyped."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from typing import Any

_OPTIONAL = {"RunFinished.cluster"}


def result(output: str) -> dict[str, Any]:
    """Return the object that follows a command's events."""
    return dict(json.loads(output.splitlines()[-1]))


def broken(before: str, after: str) -> list[str]:
    """Return the fields that every object of a kind had before, and that are now missing or retyped."""
    if result(before)["kind"] != result(after)["kind"]:
        return ["kind"]
    old, new = _by_kind(before), _by_kind(after)
    return sorted({path for kind in old for path in _broken(kind, old[kind], new.get(kind, ()))} - _OPTIONAL)


def _by_kind(output: str) -> dict[str, list[Any]]:
    found: dict[str, list[Any]] = {}
    for each in map(json.loads, output.splitlines()):
        found.setdefault(each["kind"], []).append(each)
    return found


def _broken(path: str, old: Sequence[Any], new: Sequence[Any]) -> Iterator[str]:
    """Compare all values at one path. Nulls and empty lists depend on the cluster's state, so they match."""
    old, new = ([value for value in side if value is not None] for side in (old, new))
    was, now = ({float if type(value) is int else type(value) for value in side} for side in (old, new))
    if was and not now <= was:
        yield path
    elif was == {list}:
        yield from _broken(f"{path}[]", *([item for value in side for item in value] for side in (old, new)))
    elif was == {dict}:
        for name in set.intersection(*map(set, old)):
            if all(name in value for value in new):
                yield from _broken(
                    f"{path}.{name}", *([value[name] for value in side] for side in (old, new))
                )
            else:
                yield f"{path}.{name}"
