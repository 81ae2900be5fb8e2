"""The log files of containers, in the format of the CRI or in Docker's json-file format."""

from __future__ import annotations

import json


def parse_line(line: str) -> tuple[str, str]:
    """Return the timestamp and the message of a line."""
    if line.startswith("{"):
        try:
            entry = json.loads(line)
            return str(entry["time"]), str(entry["log"]).rstrip("\n")
        except (ValueError, KeyError):
            return "", line
    # `2026-11-20T21:43:01.1Z stderr F message`
    words = line.split(" ", 3)
    return words[0], words[-1]
