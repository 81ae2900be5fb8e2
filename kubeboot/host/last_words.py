"""The lines of a log that can tell why a program has exited."""

from __future__ import annotations

import re
from collections.abc import Sequence

MAX_BYTES = 1 << 20
MAX_LINES = 2000
"""How much of a log is read. The stack traces after a crash can be far longer than the rest."""
_FATAL = re.compile(
    r'^(panic: |fatal error: |\[signal SIG|Error: |F\d{4} |\{"level":"(fatal|panic)")|\blevel=fatal\b'
)
_START = re.compile(r"^Start(?:ing|ed) ", re.MULTILINE)
_EXIT = "Main process exited"


def positions(lines: Sequence[str], count: int) -> list[int]:
    """Return the positions of the `count` lines that end the log, and that end with each fatal message.

    A program has survived the errors that it logged earlier.
    """
    ends = [number + 1 for number, line in enumerate(lines) if _FATAL.search(line)]
    return sorted({number for end in (*ends, len(lines)) for number in range(max(0, end - count), end)})


def of(lines: Sequence[str], count: int) -> list[str]:
    """Return the lines at `positions`."""
    return [lines[number] for number in positions(lines, count)]


def of_unit(journal: str, count: int) -> list[str]:
    """Return the last words of the latest run in a unit's journal that has ended, or else of the latest."""
    runs = _START.split(journal)
    return of(next((run for run in reversed(runs) if _EXIT in run), runs[-1]).splitlines(), count)
