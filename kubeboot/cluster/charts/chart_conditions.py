"""Adds conditions to the template lines that a chart renders only for some values of an option."""

from __future__ import annotations

import dataclasses
import difflib
from collections.abc import Iterable, Iterator, Sequence

from kubeboot.cluster.charts.chart_options import NotAnOption


@dataclasses.dataclass(frozen=True)
class Edit:
    """The lines of an object from `start` to `end` are replaced by `otherwise`, unless `condition` holds."""

    start: int
    end: int
    otherwise: tuple[str, ...]
    condition: str = ""


def compare(lines: Sequence[str], others: Sequence[str]) -> Iterator[Edit]:
    """Yield the edits that turn `lines` into `others`."""
    matcher = difflib.SequenceMatcher(None, lines, others, autojunk=False)
    for tag, start, end, first, last in matcher.get_opcodes():
        if tag != "equal":
            yield Edit(start, end, tuple(others[first:last]))


def with_conditions(lines: Sequence[str], edits: Iterable[Edit]) -> Iterator[str]:
    """Return the object's lines with conditions on options. Conditions may be nested."""
    ordered = sorted(edits, key=lambda edit: (edit.start, -edit.end))
    return _conditional(lines, ordered, 0, len(lines))


def _conditional(lines: Sequence[str], edits: Sequence[Edit], start: int, end: int) -> Iterator[str]:
    while edits:
        edit, *edits = edits
        inner = [each for each in edits if each.start < edit.end]
        edits = edits[len(inner) :]
        if any(each.end > edit.end for each in inner):
            raise NotAnOption("several conditions apply to the same lines")
        yield from lines[start : edit.start]
        with_it = tuple(_conditional(lines, inner, edit.start, edit.end))
        yield f"{{% if {'' if with_it else 'not '}{edit.condition} %}}\n"
        yield from with_it or edit.otherwise
        if with_it and edit.otherwise:
            yield "{% else %}\n"
            yield from edit.otherwise
        yield "{% endif %}\n"
        start = edit.end
    yield from lines[start:end]
