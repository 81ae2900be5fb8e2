"""The saved commands and output of the run that the README shows."""

from __future__ import annotations

import dataclasses
import json
import re
from collections.abc import Mapping
from pathlib import Path

FILE = Path(__file__).parents[1] / "recorded.json"
_SHORTENED = re.compile(r"(--token \w{6}\.|sha256:[0-9a-f]{8})\w+")


@dataclasses.dataclass(frozen=True)
class Entry:
    """A command line, the machine on which it ran, and all lines that it printed."""

    machine: str
    command: str
    output: list[str]


Transcript = Mapping[str, Entry]


def save(transcript: Transcript) -> None:
    """Write the transcript, without the token's secret and the end of the CA's hash."""
    entries = {name: dataclasses.asdict(entry) for name, entry in transcript.items()}
    FILE.write_text(_SHORTENED.sub(r"\1…", json.dumps(entries, indent=2, ensure_ascii=False)) + "\n", "utf-8")


def load() -> Transcript:
    return {name: Entry(**entry) for name, entry in json.loads(FILE.read_text("utf-8")).items()}
