"""Keeps text readable at any size: long lists are cut, and what is alike on many machines is printed once.

Messages and findings are always complete where they are made, so that -v, JSON and the log have everything.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import TypeVar

from kubeboot.base import printable

T = TypeVar("T")

MANY = 20
"""Up to this many machines, or items of a list, text is complete."""
FEW = 5
"""Of more than that, this many are shown."""

_ITEM = r"(?:[A-Z]\w+ (?=[\w.-]+/))?\w(?:[\w./:@-]*\w)?(?: \([^()\n]*\))?"
"""A name, with an optional kind and remark: `w-1`, or `Deployment shop/web (unavailable)`."""
_LIST = re.compile(rf"(?<![\w./:@-]){_ITEM}(?:, {_ITEM}){{{MANY},}}")
_FINDING = re.compile(
    r"^( *)\[(?:ERROR|WARNING) \w+(?:-(\S+))?\] (?:(\S+): )?.*(?:\n\1 +\S.*)*", re.MULTILINE
)
_ADDRESS = r"\b\d+(?:\.\d+){3}\b|(?:[0-9a-f]{0,4}:){2,7}[0-9a-f]{1,4}"
_VARYING = re.compile(rf"{_ADDRESS}|\b\d[\d.]* ?s\b")
_WORD = re.compile(r"\w(?:[\w./-]*\w)?")
_FIGURE = re.compile(r"(?!v\d+\.\d).*\d")
"""A word with a digit, other than a version: a measured value, or the name of a machine or a pod."""


def summarize(text: str) -> str:
    """Return the text without long lists, and with one finding for many that are alike."""
    return printable.edited(text, lambda whole: _LIST.sub(_cut_list, _merge_findings(whole)))


def _cut_list(found: re.Match[str]) -> str:
    items = re.findall(_ITEM, found[0])
    return f"{', '.join(items[:FEW])} and {len(items) - FEW} more (-v lists all)"


def _merge_findings(text: str) -> str:
    """Merge the findings that `Finding.__str__` has formatted, with the indented lines below them."""

    def names_in(finding: re.Match[str]) -> list[str]:
        numbered = (word for word in _WORD.findall(finding[0]) if word[0].isalpha() and _FIGURE.match(word))
        return [*filter(None, finding.group(3, 2)), *numbered]

    replaced: dict[int, str] = {}
    for first, *others in group(_FINDING.finditer(text), lambda each: outline(each[0], each.group(3, 2))):
        if len(others) >= MANY:
            own = names_in(first)
            names = (next((name for name in names_in(each) if name not in own), "") for each in others)
            subjects = ", ".join(dict.fromkeys(filter(None, names))) or f"{len(others)} more (-v lists all)"
            replaced[first.start()] = f"{first[0]}\n{first[1]}    likewise: {subjects}"
            replaced |= {each.start(): "\0" for each in others}
    if not replaced:
        return text
    return re.sub("\n+\0", "", _FINDING.sub(lambda each: replaced.get(each.start(), each[0]), text))


def pattern(text: str, names: Iterable[str]) -> str:
    """Return a text without these names, addresses and durations."""
    for name in filter(None, names):
        text = re.sub(rf"(?<!\w){re.escape(name)}(?!\w)", "*", text) if name in text else text
    return _VARYING.sub("*", text)


def outline(text: str, names: Iterable[str]) -> str:
    """Return the `pattern` of a message without its figures. Messages with equal outlines are alike."""
    return _WORD.sub(lambda word: "*" if _FIGURE.match(word[0]) else word[0], pattern(text, names))


def group(items: Iterable[T], key: Callable[[T], Hashable]) -> list[list[T]]:
    """Return the items with equal keys, in the order of their first appearance."""
    groups: dict[Hashable, list[T]] = {}
    for item in items:
        groups.setdefault(key(item), []).append(item)
    return list(groups.values())


def merge_rows(
    rows: Iterable[Sequence[str]], key: Callable[[Sequence[str]], Hashable], most: int = FEW
) -> list[Sequence[str]]:
    """Return one row for more than `most` with equal keys. It has `*` in the cells in which they differ."""
    merged: list[Sequence[str]] = []
    for alike in group(rows, key):
        if len(alike) <= most:
            merged += alike
            continue
        names, *columns = zip(*alike, strict=True)
        cells = (column[0] if len({*column}) == 1 else "*" for column in columns)
        merged.append((f"{names[0]} and {len(names) - 1} more", *cells))
    return merged


def by_text(pairs: Iterable[tuple[str, str]], *, merges: bool) -> list[tuple[str, str]]:
    """Return each machine with its text, or if this `merges`, each text once with all of its machines."""
    groups = group(pairs, lambda pair: pair[1]) if merges else [[pair] for pair in pairs]
    return [(", ".join(name for name, _ in alike), alike[0][1]) for alike in groups]
