"""The rule for values in printed commands and in the paths of requests: a value is one word, and only data.

Kubernetes restricts only some names. A worker chooses all text of its Events, signing requests and files.
"""

from __future__ import annotations

import re
import shlex
from urllib.parse import quote

REFUSED = "INVALID_VALUE"
"""Stands in a printed command for a value that is refused. It is the name of no machine or workload."""

_MISLEADING = re.compile(r"^-|\.\.|[`$]|\\(?!\w)")
"""An option, a parent directory, and what ends or escapes the backquotes around a command in a sentence."""
_IPV6 = re.compile(r"(?:https?://)?\[[0-9a-fA-F:]+\](?::\d+)?")
_WORDS = re.compile(r"(?:[\w@%+=:./-]| (?!-))*")
_SPECIAL = re.compile(r"[^\w@%+=:,./-]")


class MalformedName(ValueError):
    """A value that cannot be one segment of a request's path."""


def arg(*values: object, own: bool = False) -> str:
    """Return each value as one word of a command that is printed for a POSIX shell.

    A value that could mislead the program or the reader becomes `REFUSED`, so that a report never fails
    because of it. The message beside the command names the value.

    `own` is for text that the user has typed, such as `../cluster.yaml`, and for a script or a patch that
    kubeboot has composed of quoted values. Such text is never refused.
    """
    return " ".join(shlex.quote(text) if own else _outside_word(text) for text in map(str, values))


def _outside_word(text: str) -> str:
    if _MISLEADING.search(text) or not text.isprintable():
        return REFUSED
    if _IPV6.fullmatch(text):
        return text
    if _WORDS.fullmatch(text):
        return shlex.quote(text)
    # Unlike quotes, backslashes also hold if a hint is cut short, or is pasted with an apostrophe before it.
    return _SPECIAL.sub(r"\\\g<0>", text)


def segment(value: object) -> str:
    """Return a value as one segment of a request's path, or raise `MalformedName`.

    A slash is refused as well, because Go's servers decode a path before they split it.
    """
    if not isinstance(value, str) or value in ("", ".", "..") or value.startswith("-") or "/" in value:
        raise MalformedName(value)
    return quote(value, safe="", errors="replace")


def is_plain(value: str) -> bool:
    """Return whether a value is a `segment` as it is."""
    try:
        return segment(value) == value
    except MalformedName:
        return False
