"""Fills the blocks that follow a comment such as `<!-- vagrant/record: init join -->` from a transcript.

The comment names the transcript's entries. Of kubeboot's output, the block shows only the results.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterator
from pathlib import Path

from lablib.recording_transcript import Entry, Transcript

_TOP = Path(__file__).parents[2]
PAGES = (_TOP / "README.md",)
BLOCK = re.compile(
    r"^(?P<head>(?P<indent> *)<!-- vagrant/record: (?P<names>.*) -->\n\s*```text\n)"
    r"(?:.*\n)*?(?= *```$)",
    re.MULTILINE,
)
_RESULT = re.compile(
    r"done in |the cluster is |to add a machine|\(the token |kubeboot join |\S+ is a node of "
)


def filled(page: str, transcript: Transcript) -> str:
    """Return the page with the transcript's commands and output in its marked blocks."""

    def fill(block: re.Match[str]) -> str:
        entries = (transcript[name] for name in block["names"].split())
        lines = (line for entry in entries for line in _shown(entry))
        return block["head"] + "".join(f"{block['indent']}{line}".rstrip() + "\n" for line in lines)

    return BLOCK.sub(fill, page)


def _shown(entry: Entry) -> Iterator[str]:
    """Yield the command and its output, with one `…` for each run of omitted lines."""

    def is_kept(line: str) -> bool:
        return not entry.command.startswith("sudo kubeboot ") or bool(_RESULT.match(line))

    yield f"{entry.machine}$ {entry.command}"
    for kept, group in itertools.groupby(entry.output, is_kept):
        lines = list(group)
        yield from lines if kept or not any(lines) else ["…"]
