"""Passwords that a chart draws anew each time: a later import keeps those that the cluster has."""

from __future__ import annotations

import base64
import binascii
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from kubeboot.actions.charts.chart_template import Render
from kubeboot.kube.addon_records import ObjectKey
from kubeboot.kube.api import Object

CONTENT = ("data", "stringData")
"""The fields of a Secret's content."""
Place = tuple[ObjectKey, str, str]
"""A Secret, the field of its content, and the name there."""


def keep_drawn(rendered: Render, earlier: Iterable[Object]) -> Render:
    """The same, but with the passwords of earlier objects where the chart draws one.

    Texts of several lines are new ones: certificates are to be renewed, and a configuration may have changed.
    """
    before = dict(_texts(earlier))
    if not before:
        return rendered
    first, second = (dict(_texts(rendered({}))) for _ in range(2))
    kept = {
        place: text
        for place, text in before.items()
        if first.get(place) != second.get(place) and _is_line(text, place[1])
    }

    def render_with_earlier(values: Mapping[str, Any]) -> Sequence[Object]:
        return [_with_texts(obj, kept) for obj in rendered(values)]

    return render_with_earlier


def _texts(objects: Iterable[Object]) -> Iterator[tuple[Place, str]]:
    for obj in objects:
        if obj["kind"] == "Secret":
            key = ObjectKey.of(obj)
            for field in CONTENT:
                for name, text in (obj.get(field) or {}).items():
                    yield (key, field, name), text


def _is_line(text: str, field: str) -> bool:
    try:
        return "\n" not in (base64.b64decode(text).decode() if field == "data" else text).rstrip("\n")
    except (binascii.Error, UnicodeDecodeError):
        return True  # a key


def _with_texts(obj: Object, kept: Mapping[Place, str]) -> Object:
    if obj["kind"] != "Secret":
        return obj
    key = ObjectKey.of(obj)
    changed = {
        field: {name: kept.get((key, field, name), text) for name, text in obj[field].items()}
        for field in CONTENT
        if obj.get(field)
    }
    return {**obj, **changed}
