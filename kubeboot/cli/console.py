"""Writes results to stdout and messages to stderr, without a traceback if either is closed or full.

All text passes through `printable.render`, unless it is printed verbatim.
"""

from __future__ import annotations

import contextlib
import dataclasses
import os
import stat
import sys
import threading
from collections.abc import Mapping
from typing import Literal, TextIO

from kubeboot.base import errors, printable
from kubeboot.cli.sudo_paths import SudoPaths


class Stream:
    """A thread-safe text stream that may be closed, full or unable to encode."""

    def __init__(self, raw: TextIO | None) -> None:
        self._raw = raw
        self._lock = threading.RLock()
        self.failed: OSError | None = None

    def write(self, text: str) -> None:
        """Write and flush. A closed pipe silences the stream; any other error is kept in `failed`."""
        with self._lock:
            if self._raw is None:
                return
            try:
                self._raw.write(_encodable(text, self._raw))
                self._raw.flush()
            except BrokenPipeError:
                self._abandon()
            except OSError as error:
                self.failed = error
                self._abandon()
            except ValueError:
                self._raw = None

    def make_private(self) -> None:
        """Close the stream's file to other users, if it is a regular one. Raise OSError if that fails."""
        try:
            descriptor = self._raw.fileno() if self._raw else -1
            mode = os.fstat(descriptor).st_mode
        except (OSError, ValueError):  # closed, or not a file
            return
        if stat.S_ISREG(mode) and mode & 0o077:
            os.fchmod(descriptor, mode & 0o700)

    def _abandon(self) -> None:
        """Point the descriptor to /dev/null, so that the interpreter's last flush does not fail."""
        with contextlib.suppress(OSError, ValueError):
            if self._raw is not None:
                null = os.open(os.devnull, os.O_WRONLY)
                os.dup2(null, self._raw.fileno())
                os.close(null)
        self._raw = None


def _encodable(text: str, raw: TextIO) -> str:
    encoding = getattr(raw, "encoding", None) or "utf-8"
    return text.encode(encoding, errors="backslashreplace").decode(encoding)


class Console:
    """The stdout and stderr of one run. Printed commands get full paths where sudo needs them."""

    def __init__(self, environ: Mapping[str, str]) -> None:
        self._environ = environ
        self.out = Stream(sys.stdout)
        self.err = Stream(sys.stderr)
        self.sudo_paths = SudoPaths(environ)

    def prepare_for_secret(self) -> None:
        """Protect the file to which stdout is redirected, which a shell creates readable by all users."""
        try:
            self.out.make_private()
        except OSError as error:
            raise errors.KubebootError(
                f"the output would have a secret, but other users can read its file: {error.strerror}",
                hint="redirect it to a new file of your own, after `umask 077`",
                reason="KB_OUTPUT",
            ) from None

    def print_data(self, text: str) -> None:
        """Write results to stdout, as whole lines."""
        self.print_verbatim(self._render(text))

    def print_verbatim(self, text: str) -> None:
        """Write text to stdout unchanged, because a program reads it, such as a kubeconfig."""
        self.out.write(text if text.endswith("\n") else f"{text}\n")

    def say(self, text: str) -> None:
        """Write a message to stderr."""
        self.err.write(f"{self._render(text)}\n")

    def ask(self, question: str) -> None:
        """Write a question to stderr, and stay on its line."""
        self.err.write(self._render(question))

    def _render(self, text: str) -> str:
        return self.sudo_paths.complete(printable.render(text))

    def stderr(self, color: ColorChoice) -> Terminal:
        """Return the capabilities of stderr."""
        return detect_terminal(sys.stderr, self._environ, color)

    def stdout(self, color: ColorChoice) -> Terminal:
        """Return the capabilities of stdout."""
        return detect_terminal(sys.stdout, self._environ, color)


# The capabilities of a terminal: colour, live display, characters, width.

ColorChoice = Literal["auto", "always", "never"]
Style = Literal["good", "bad", "warn", "dim", "bold", "note"]

_CODES: Mapping[Style, str] = {
    "good": "32",
    "bad": "31;1",
    "warn": "33",
    "dim": "2",
    "bold": "1",
    "note": "36",
}


@dataclasses.dataclass(frozen=True)
class Symbols:
    """The symbols in front of lines, so that colour is never the only signal."""

    done: str
    failed: str
    waiting: str
    up_to: str
    separator: str
    ellipsis: str


UNICODE = Symbols(done="✓", failed="✗", waiting="…", up_to="≤ ", separator="·", ellipsis="…")
ASCII = Symbols(done="*", failed="x", waiting=".", up_to="up to ", separator="-", ellipsis="~")


@dataclasses.dataclass(frozen=True)
class Terminal:
    """The display capabilities of a stream. A `width` of 0 means no limit, as for a pipe or a file."""

    color: bool = False
    supports_live: bool = False
    utf8: bool = True
    width: int = 0

    @property
    def symbols(self) -> Symbols:
        return UNICODE if self.utf8 else ASCII

    def paint(self, how: Style, text: str) -> str:
        """Return the text in a colour, or unchanged if the stream does not use colour."""
        return printable.paint(_CODES[how], text) if self.color and text else text


def detect_terminal(
    stream: TextIO | None, environ: Mapping[str, str], color: ColorChoice = "auto"
) -> Terminal:
    """Detect the capabilities of a stream, taking the environment and --color into account."""
    tty = stream is not None and _is_tty(stream)
    dumb = environ.get("TERM", "dumb") == "dumb"
    return Terminal(
        color=_wants_color(environ, color, tty and not dumb),
        supports_live=tty and not dumb and not environ.get("KUBEBOOT_NO_PROGRESS"),
        utf8=(getattr(stream, "encoding", None) or "ascii").lower().replace("_", "-") in ("utf-8", "utf8"),
        width=_width(stream, environ) if tty else 0,
    )


def _wants_color(environ: Mapping[str, str], color: ColorChoice, supported: bool) -> bool:
    if color != "auto":
        return color == "always"
    if environ.get("NO_COLOR"):
        return False
    forced = environ.get("FORCE_COLOR", "")
    return supported or forced not in ("", "0")


def _is_tty(stream: TextIO) -> bool:
    try:
        return stream.isatty()
    except (ValueError, OSError):
        return False


def _width(stream: TextIO | None, environ: Mapping[str, str]) -> int:
    columns = environ.get("COLUMNS", "")
    if columns.isdecimal() and len(columns) <= 5 and int(columns) > 0:
        return int(columns)
    try:
        return os.get_terminal_size(stream.fileno()).columns if stream is not None else 0
    except (ValueError, OSError):
        return 80
