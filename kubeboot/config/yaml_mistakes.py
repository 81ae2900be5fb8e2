"""Explains in one line why a user's YAML cannot be read, whichever file it is and whoever parses it.

No explanation quotes a value, because inventories and kubeconfigs have secrets.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Iterator

import yaml

from kubeboot.base import user_files, yaml_text
from kubeboot.config import characters
from kubeboot.config.problems import Origin, Problem

Keys = tuple[str, ...]
_LOST_KEY = re.compile(r"[\w.-]+:[^\x00-\x7f]")
"""Without a real space after its colon, the only entry of a mapping is a string."""


def describe_error(error: yaml.YAMLError, text: str, source: str) -> Problem:
    """Return the problem behind an error of the parser."""
    if problem := characters.find_control_character(text, source):
        return problem
    marks = getattr(error, "problem_mark", None), getattr(error, "context_mark", None)
    lines = [mark.line for mark in marks if mark]
    if explained := characters.find_bad_line(text, [*lines, *(line - 1 for line in lines)]):
        line, what, fix = explained
        return Problem((), f"invalid YAML: the line {what}", fix, Origin(source, line + 1))
    what = getattr(error, "problem", None) or getattr(error, "reason", None) or "syntax error"
    return Problem((), f"invalid YAML: {what}", None, Origin(source, lines[0] + 1 if lines else 0))


def find_syntax_error(data: str | bytes, source: str) -> Problem | None:
    """Return why the text is not YAML, or None if it is, or is too large to tell."""
    text = _text(data)
    try:
        yaml_text.check_size(text)
        list(yaml.compose_all(text, yaml.CSafeLoader))
    except yaml_text.TooLarge:
        return None
    except yaml.YAMLError as error:
        return describe_error(error, text, source)
    return None


def find_misread(
    data: str | bytes, source: str, value_counts: Callable[[Keys], bool] = lambda keys: True
) -> Problem | None:
    """Return the first key or value that is valid YAML, but not what it looks like.

    `value_counts` gets the keys that lead to a value. Other programs' values may well be typeset text.
    """
    text = _text(data)
    if text.isascii():
        return None
    with contextlib.suppress(yaml_text.TooLarge, yaml.YAMLError):
        yaml_text.check_size(text)
        for root in yaml.compose_all(text, yaml.CSafeLoader):
            for node, keys in _scalars(root, (), set()):
                if keys is None or _LOST_KEY.match(node.value):
                    wrong = characters.check_key(node.value)
                else:
                    wrong = characters.check_value(node.value) if value_counts(keys) else None
                if wrong:
                    return Problem(
                        (), f"the line {wrong[0]}", wrong[1], Origin(source, node.start_mark.line + 1)
                    )
    return None


def find(data: str | bytes, source: str) -> Problem | None:
    """Return the mistake that probably explains why a file was refused."""
    return find_syntax_error(data, source) or find_misread(data, source)


def without_source(problem: Problem) -> str:
    """Return the explanation for a message that names the file itself."""
    line = f"line {problem.origin.line}: " if problem.origin and problem.origin.line else ""
    return f"{line}{Problem((), problem.message, problem.fix)}"


def _scalars(node: yaml.Node, keys: Keys, seen: set[int]) -> Iterator[tuple[yaml.ScalarNode, Keys | None]]:
    """Yield each unquoted scalar with the keys above it, or with None if it is a key itself."""
    if id(node) in seen:
        return
    seen.add(id(node))
    if isinstance(node, yaml.ScalarNode):
        if not node.style:
            yield node, keys
    elif isinstance(node, yaml.SequenceNode):
        for item in node.value:
            yield from _scalars(item, keys, seen)
    else:
        for key, value in node.value:
            if isinstance(key, yaml.ScalarNode) and not key.style:
                yield key, None
            yield from _scalars(value, (*keys, key.value if isinstance(key.value, str) else ""), seen)


def _text(data: str | bytes) -> str:
    return data if isinstance(data, str) else user_files.decode(data, "replace")
