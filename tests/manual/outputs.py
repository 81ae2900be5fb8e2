"""Compares a command's output with the page's, apart from times, secrets and omitted lines."""

from __future__ import annotations

import difflib
import re
from collections.abc import Sequence

OMITTED = "…"
TIME = "<time>"
_COUNT = re.compile(r"(?<!\S)\d+(?!\S)")
_VARYING = {
    "id": r"\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b",
    "date": r"\b\d{4}-\d\d-\d\d([ T]\d\d:\d\d(:\d\d)?)?",
    "secret": r"\b[a-z0-9]{6}\.[a-z0-9]{16}\b|\b[0-9a-f]{64}\b|\b[0-9a-f]{8}\b|(?<=-verify-)\w{6}",
    "revision": r"(?<=revision )\d+",
}
_DURATION = r"(?<![\w.-])(\d+(\.\d+)?(ms|[dhms]))+\b"
_KEPT = "|".join((*_VARYING.values(), rf"(--[\w-]+[ =]|≤ |valid for )(?={_DURATION})[\w.]+"))
"""Random values, which can look like durations, and the durations that are settings or limits."""
_MEASURED = re.compile(f"(?P<kept>{_KEPT})|{_DURATION}")


def without_times(line: str) -> str:
    """Put the placeholder in place of each measured duration and age."""
    return _MEASURED.sub(lambda found: found["kept"] or TIME, line)


def masked(line: str) -> str:
    """Remove what differs between two runs. This includes the widths of columns, which depend on it."""
    for name, pattern in _VARYING.items():
        line = re.sub(pattern, f"<{name}>", line)
    return re.sub(r"(?<=\S) {2,}", "  ", without_times(line).rstrip())


def matches(shown: Sequence[str], printed: Sequence[str]) -> bool:
    pattern = "".join(r"(?:.*\n)*?" if line == OMITTED else re.escape(masked(line) + "\n") for line in shown)
    return re.fullmatch(pattern, "".join(masked(line) + "\n" for line in printed)) is not None


def _with_current_numbers(line: str, printed: Sequence[str]) -> str:
    """Return the printed line that differs only in its counts. A line between two omissions has no anchor."""
    alike = [each for each in printed if _COUNT.sub("", masked(each)) == _COUNT.sub("", masked(line))]
    return alike[0] if len(alike) == 1 and masked(alike[0]) != masked(line) else line


def refreshed(shown: Sequence[str], printed: Sequence[str]) -> list[str]:
    """Return what the page should show. Its omissions stay, and so do its lines that are still right."""
    shown, printed = [*map(without_times, shown)], [*map(without_times, printed)]
    if matches(shown, printed):
        return shown
    shown = [_with_current_numbers(line, printed) for line in shown]
    lines: list[str] = []
    matcher = difflib.SequenceMatcher(None, [*map(masked, shown)], [*map(masked, printed)], autojunk=False)
    for kind, old_start, old_end, new_start, new_end in matcher.get_opcodes():
        old, new = shown[old_start:old_end], printed[new_start:new_end]
        if OMITTED in old:
            before, after = old.index(OMITTED), old[::-1].index(OMITTED)
            lines += (*new[:before], OMITTED, *new[max(before, len(new) - after) :])
        else:
            lines += old if kind == "equal" else new
    return lines
