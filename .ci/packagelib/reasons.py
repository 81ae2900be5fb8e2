"""Generates the tables of docs/errors.md from the meanings in reasons.yaml."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import yaml

_PACKAGE = Path(__file__).parents[2] / "kubeboot"


def read_table() -> dict[str, Any]:
    return dict(yaml.safe_load(Path(__file__).with_suffix(".yaml").read_text(encoding="utf-8")))


def _read_source() -> set[str]:
    texts = (path.read_text(encoding="utf-8") for path in _PACKAGE.rglob("*.py"))
    return {reason for text in texts for reason in re.findall(r"\bKB_[A-Z0-9_]+\b", text)}


def require_match(listed: Sequence[str], used: set[str]) -> None:
    """Raise ValueError unless the table has each reason of the source once, and no other."""
    problems = {f"{reason} has no meaning" for reason in used.difference(listed)}
    problems |= {f"{reason} is not in the source" for reason in listed if reason not in used}
    problems |= {f"{reason} is listed twice" for reason in listed if listed.count(reason) > 1}
    if problems:
        raise ValueError("\n".join(("correct .ci/packagelib/reasons.yaml:", *sorted(problems))))


def page() -> Iterator[str]:
    """Yield the lines of the exit codes, and of a section for each group of reasons."""
    table = read_table()
    require_match([reason for group in table["reasons"].values() for reason in group], _read_source())
    yield from ("## Exit codes", "", "| code | meaning |", "|---|---|")
    yield from (f"| {code} | {meaning} |" for code, meaning in table["exitCodes"].items())
    for title, group in table["reasons"].items():
        yield from ("", f"## {title}", "", "| reason | meaning |", "|---|---|")
        yield from (f"| `{reason}` | {meaning} |" for reason, meaning in group.items())
