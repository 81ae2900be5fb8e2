"""Markdown keeps foreign text inside its code blocks, and fits into a comment on a pull request."""

from __future__ import annotations

import random
import re

import pytest

from kubeboot.base import printable
from kubeboot.cli.output import markdown

PIECES = ("`", "```", "````", "\n", "\r", "~~~", "@team", "<img>", "[a](b)", "\x1b[2J", " ", "x")


def outside_of_code(text: str) -> list[str]:
    """Return the lines outside fenced code blocks, as CommonMark closes them."""
    outside, fence = [], ""
    for line in re.split(r"\r\n|\r|\n", text):
        if not fence and (opening := re.match("`{3,}", line)):
            fence = opening[0]
        elif fence and re.fullmatch(f" {{0,3}}{fence}`* *", line):
            fence = ""
        elif not fence and line:
            outside.append(line)
    assert not fence
    return outside


def plan_with(text: str, count: int = 1) -> str:
    entries = [{"action": "restart", "machines": [text], "message": f"{text}{n}"} for n in range(count)]
    data = {
        "hosts": [{"host": text, "state": "failed", "message": text * n, "hint": text} for n in range(count)],
        "cluster": {"name": text, "id": text, "compared": True},
        **dict.fromkeys(("disruptions", "outages", "warnings"), entries),
        "settings": [{"name": text, "from": text, "to": [text]}] * count,
        "lacking": [text] * count,
        "changes": [{"machines": [text, "w-2"], "steps": [text] * count}],
    }
    return printable.render(markdown.of_result("PlanResult", data))


@pytest.mark.parametrize("seed", range(20))
def test_only_headings_stand_outside_of_code_blocks(seed: int) -> None:
    text = "".join(random.Random(seed).choices(PIECES, k=seed + 1))  # noqa: S311 - test data
    error = printable.render(markdown.of_error({"reason": "KB_PLAN", "message": text, "output": text}))
    for line in outside_of_code(f"{plan_with(text)}\n{error}"):
        assert re.fullmatch(r"###? [\w :`,]+", line)


def test_a_large_plan_fits_into_a_comment() -> None:
    text = plan_with("machine " * 20, 500)
    assert len(text) < 65536 and "more lines" in text
