"""Searches nested values, such as API objects and a chart's values."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

SHORTEST_SECRET = 8
"""A shorter text also occurs by chance, so nothing is searched for it."""


def strings_in(value: object) -> Iterator[str]:
    """Yield the strings at any depth, without the keys."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, Mapping | list):
        for inner in value.values() if isinstance(value, Mapping) else value:
            yield from strings_in(inner)
