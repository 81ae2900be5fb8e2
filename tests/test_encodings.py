"""Text is never read or written in the locale's encoding, which may be ASCII."""

from __future__ import annotations

import ast
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

TOP = Path(__file__).parent.parent
ALWAYS_TEXT = ("read_text", "write_text", "TextIOWrapper", "FileHandler")
HAS_MODE = ("open", "fdopen", "makefile", "TemporaryFile", "NamedTemporaryFile")


def uses_locale(call: ast.Call) -> bool:
    """ruff's rule PLW1514 misses most of these calls, because it cannot infer that a value is a Path."""
    name = getattr(call.func, "attr", None) or getattr(call.func, "id", "")
    keywords = {each.arg: each.value for each in call.keywords}
    if "encoding" in keywords:
        return False
    if name in HAS_MODE:
        texts = (each.value for each in (*call.args, keywords.get("mode")) if isinstance(each, ast.Constant))
        mode = next((text for text in texts if re.fullmatch("[rwax][bt+]*", str(text))), None)
        return "b" not in mode if mode else ast.unparse(call.func) in ("open", "os.fdopen")
    flags = (keywords.get(flag) for flag in ("text", "universal_newlines"))
    return name in ALWAYS_TEXT or any(getattr(flag, "value", None) is True for flag in flags)


def calls_without_encoding(source: bytes) -> Iterator[ast.Call]:
    if re.search("|".join((*ALWAYS_TEXT, *HAS_MODE, "text=True", "universal_newlines")).encode(), source):
        calls = (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Call))
        yield from filter(uses_locale, calls)


@pytest.mark.parametrize("call", ["(a / b).read_text()", "open(a)", "a.open('a')", "run(a, text=True)"])
def test_a_missing_encoding_is_found(call: str) -> None:
    assert list(calls_without_encoding(call.encode()))


@pytest.mark.slow
def test_every_text_file_and_pipe_has_an_explicit_encoding() -> None:
    assert [
        f"{path.relative_to(TOP)}:{call.lineno}"
        for package in ("kubeboot", ".ci/packagelib")
        for path in (TOP / package).rglob("*.py")
        for call in calls_without_encoding(path.read_bytes())
    ] == []


@pytest.mark.slow
def test_shipped_files_are_read_in_an_ascii_locale() -> None:
    ascii_only = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    program = "from kubeboot.config import addons; print(*addons.shipped())"
    names = subprocess.check_output((sys.executable, "-c", program), cwd=TOP, env=os.environ | ascii_only)
    assert b"gateway" in names.split()
