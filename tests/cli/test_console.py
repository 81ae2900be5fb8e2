"""Detection of terminal capabilities from the stream, the environment and the user's options."""

from __future__ import annotations

import io
import os
import pty
from collections.abc import Iterator
from typing import Any, TextIO

import pytest

from kubeboot.base import printable
from kubeboot.cli import console
from kubeboot.cli.console import Terminal


@pytest.fixture
def tty() -> Iterator[TextIO]:
    """Yield a real pseudo-terminal, which is 80 columns wide unless configured otherwise."""
    master, slave = pty.openpty()
    with os.fdopen(slave, "w", encoding="utf-8") as stream:
        yield stream
    os.close(master)


PLAIN = {"TERM": "xterm-256color", "COLUMNS": "80"}


@pytest.mark.parametrize(
    ("environ", "choice", "color", "smart"),
    [
        (PLAIN, "auto", True, True),
        ({**PLAIN, "NO_COLOR": "1"}, "auto", False, True),
        ({**PLAIN, "NO_COLOR": ""}, "auto", True, True),
        ({**PLAIN, "NO_COLOR": "1"}, "always", True, True),
        ({**PLAIN, "NO_COLOR": "1", "FORCE_COLOR": "1"}, "auto", False, True),
        (PLAIN, "never", False, True),
        ({"TERM": "dumb"}, "auto", False, False),
        ({"TERM": "dumb", "FORCE_COLOR": "1"}, "auto", True, False),
        ({}, "auto", False, False),
        ({**PLAIN, "KUBEBOOT_NO_PROGRESS": "1"}, "auto", True, False),
    ],
)
def test_colour_and_live_display_on_a_terminal_follow_the_environment_and_options(
    tty: TextIO, environ: dict[str, str], choice: Any, color: bool, smart: bool
) -> None:
    found = console.detect_terminal(tty, environ, choice)
    assert (found.color, found.supports_live, found.utf8) == (color, smart, True)


@pytest.mark.parametrize(
    ("environ", "choice", "color"),
    [
        (PLAIN, "auto", False),
        (PLAIN, "always", True),
        ({**PLAIN, "FORCE_COLOR": "1"}, "auto", True),
        ({**PLAIN, "FORCE_COLOR": "0"}, "auto", False),
        ({**PLAIN, "FORCE_COLOR": "1"}, "never", False),
    ],
)
def test_a_pipe_has_no_live_display_and_has_colour_only_if_forced(
    environ: dict[str, str], choice: Any, color: bool
) -> None:
    stream = io.TextIOWrapper(io.BytesIO(), encoding="utf-8")
    found = console.detect_terminal(stream, environ, choice)
    assert (found.color, found.supports_live, found.width) == (color, False, 0)


@pytest.mark.parametrize(
    ("encoding", "utf8"),
    [("utf-8", True), ("UTF-8", True), ("utf8", True), ("ascii", False), ("latin-1", False)],
)
def test_the_encoding_selects_unicode_or_ascii_symbols(encoding: str, utf8: bool) -> None:
    found = console.detect_terminal(io.TextIOWrapper(io.BytesIO(), encoding=encoding), PLAIN)
    assert found.utf8 is utf8
    assert found.symbols == (console.UNICODE if utf8 else console.ASCII)


def test_a_missing_or_closed_stream_is_not_a_terminal() -> None:
    assert console.detect_terminal(None, PLAIN) == Terminal(utf8=False)
    closed = io.TextIOWrapper(io.BytesIO(), encoding="utf-8")
    closed.close()
    assert console.detect_terminal(closed, PLAIN).supports_live is False


@pytest.mark.parametrize(("columns", "width"), [("120", 120), ("0", 0), ("x", 0), ("-5", 0), ("²", 0)])
def test_the_width_comes_from_a_valid_columns_variable_or_the_terminal(
    tty: TextIO, columns: str, width: int
) -> None:
    found = console.detect_terminal(tty, {"TERM": "xterm", "COLUMNS": columns}).width
    assert found == (width or os.get_terminal_size(tty.fileno()).columns)


def test_ascii_symbols_contain_only_ascii() -> None:
    assert all(str(getattr(console.ASCII, field)).isascii() for field in console.Symbols.__dataclass_fields__)


def test_paint_adds_escape_codes_only_if_colour_is_enabled() -> None:
    assert Terminal().paint("bad", "x") == "x"
    assert printable.render(Terminal(color=True).paint("bad", "x")) == "\x1b[31;1mx\x1b[0m"
    assert Terminal(color=True).paint("bad", "") == ""


class Broken(io.TextIOWrapper):
    """A stream that fails every write, like a broken pipe or a file on a full disk."""

    def __init__(self, error: OSError) -> None:
        super().__init__(io.BytesIO(), encoding="utf-8")
        self._error = error

    def write(self, text: str) -> int:
        raise self._error


@pytest.mark.parametrize(("error", "kept"), [(BrokenPipeError(), False), (OSError(28, "full"), True)])
def test_write_errors_are_not_raised_and_are_recorded_except_for_a_broken_pipe(
    error: OSError, kept: bool
) -> None:
    stream = console.Stream(Broken(error))
    stream.write("a")
    stream.write("b")
    assert (stream.failed is error) is kept


def test_characters_that_a_stream_cannot_encode_are_escaped() -> None:
    raw = io.TextIOWrapper(io.BytesIO(), encoding="ascii")
    console.Stream(raw).write("✓ \udcff\n")
    assert raw.buffer.getvalue() == b"\\u2713 \\udcff\n"  # type: ignore[attr-defined]
    console.Stream(None).write("nobody hears it")
