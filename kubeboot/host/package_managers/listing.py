"""What the module of each package manager provides."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable, Mapping


@dataclasses.dataclass(frozen=True)
class Listing:
    """What the package manager's solver would do."""

    installed: set[str]
    removed: set[str]
    left_out: set[str]
    """The packages with an update that is not installed, although the user does not hold it back."""
    repository_problem: str


@dataclasses.dataclass(frozen=True)
class Scripts:
    """Shell text that uses `$program`, the patterns in `$protected`, and the temporary directory `$work`."""

    list: str
    """Prints the output of its commands with `section NAME`."""
    parse: Callable[[Mapping[str, str]], Listing]
    """Reads those sections."""
    upgrade: str
    """Its last command installs the updates."""


def find(pattern: str, text: str) -> list[str]:
    """Return all matches of a pattern in which ^ and $ apply to lines."""
    return re.findall(pattern, text, re.MULTILINE)


def indented_after(heading: str, text: str) -> str:
    """Return the indented lines that follow each line that matches `heading`."""
    return "".join(find(rf"^(?:{heading})\n((?: .*\n)+)", text))
