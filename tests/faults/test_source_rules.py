"""Rules for kubeboot's source: no handler hides silence, and only `waiting` pauses."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import kubeboot

_SILENCE = re.compile(
    r"\b(KubebootError|Unreachable|TimedOut|Api(Unavailable|Timeout|ConnectionError|Busy)|EtcdUnavailable"
    r"|ConnectionLost)\b"
)
_CANDIDATE = re.compile(rf"(except|suppress\().*{_SILENCE.pattern}|except \(\n|sleep\(")
_TOP = Path(kubeboot.__file__).parent


def _hides_silence(node: ast.AST) -> bool:
    if isinstance(node, ast.Call) and ast.unparse(node.func).endswith("suppress"):
        return bool(_SILENCE.search(ast.unparse(node)))
    if not (isinstance(node, ast.ExceptHandler) and node.type and _SILENCE.search(ast.unparse(node.type))):
        return False
    return node.name is None and not any(isinstance(each, ast.Raise) for each in ast.walk(node))


def _sleeps(node: ast.AST) -> bool:
    return isinstance(node, ast.Attribute) and ast.unparse(node) == "time.sleep"


def _violations() -> Iterator[str]:
    for path in sorted(_TOP.rglob("*.py")):
        if _CANDIDATE.search(source := path.read_text()):
            for node in ast.walk(ast.parse(source)):
                if _hides_silence(node) or _sleeps(node):
                    yield f"{path.relative_to(_TOP)}:{node.lineno}"


def test_no_code_hides_silence_or_sleeps() -> None:
    """Let the error pass or use `unknown.attempt`, and wait with `waiting`."""
    assert list(_violations()) == []
