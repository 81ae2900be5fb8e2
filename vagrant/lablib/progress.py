"""Progress output: permanent lines, and below them a status line that is updated in place.

If stderr is not a terminal, the status line is printed as a normal line every 30 seconds.
"""

from __future__ import annotations

import os
import shutil
import sys
import threading
import time

_EVERY_SECONDS = 30.0


class _Console:
    """Serializes the writes of several threads to stderr."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._moving = ""
        self._logged = 0.0

    def say(self, text: str) -> None:
        with self._lock:
            self._write(f"{self._erased()}{text}\n{self._moving}")

    def move(self, text: str) -> None:
        with self._lock:
            if _is_terminal():
                before, self._moving = self._erased(), text[: shutil.get_terminal_size().columns - 1]
                self._write(before + self._moving)
            elif text and time.monotonic() - self._logged >= _EVERY_SECONDS:
                self._logged = time.monotonic()
                self._write(f"{text}\n")

    def _erased(self) -> str:
        return "\r\x1b[K" if self._moving else ""

    def _write(self, text: str) -> None:
        print(text, end="", file=sys.stderr, flush=True)


_CONSOLE = _Console()


def say(text: str) -> None:
    """Print a permanent line."""
    _CONSOLE.say(text)


def move(text: str) -> None:
    """Replace the text of the status line. An empty text removes the line."""
    _CONSOLE.move(text)


def minutes(seconds: float) -> str:
    """Format a duration in minutes or seconds."""
    return f"{seconds / 60:.0f} min" if seconds >= 90 else f"{max(seconds, 5):.0f} s"


def _is_terminal() -> bool:
    return sys.stderr.isatty() and os.environ.get("TERM") != "dumb"
