"""Finds the credentials in URLs, which make an addon option secret whatever its description says."""

from __future__ import annotations

import functools
import hashlib
import re
from typing import Any

_PARAMETER = r"[?&][\w-]*(?:token|password|secret|api[_-]?key|signature)="
_SCHEME = r"\A\s*[a-z][\w+.-]*://"
_WITH_WHITE_SPACE = (
    # A value that begins with a URL is one URL. In other text, a port or the end of a line ends a URL.
    re.compile(
        rf"({_SCHEME})(?=\S*\s[^@]*@)[^/:\[]*:(?!\d+[/,])(?:(?!://).)*(?=@)", re.IGNORECASE | re.DOTALL
    ),
    re.compile(rf"({_SCHEME}\S*{_PARAMETER})[^\s&#]*\s+[^\s&#][^&#]*", re.IGNORECASE),
    re.compile(r"(://)[^\s/:\[]*:(?!\d+\b)[^\s@/]+[ \t](?:(?!://)[^\n@])*(?=@)"),
)
_CREDENTIALS = (
    *_WITH_WHITE_SPACE,
    # A password may have unescaped characters, but `host:5000/image@sha256:…` has none.
    re.compile(r"(://)[^\s/:\[]*:(?!\d+[/,])(?:(?!://)\S)*(?=@)"),
    re.compile(r"(https?://)[^\s/?#@]+(?=@)", re.IGNORECASE),
    re.compile(rf"({_PARAMETER})[^\s&#]+", re.IGNORECASE),
)


def hide(value: Any) -> Any:  # noqa: ANN401 - an option of any type
    """Return the value with asterisks in place of the credentials, at any depth."""
    if isinstance(value, dict):
        return {key: hide(inner) for key, inner in value.items()}
    if isinstance(value, list):
        return list(map(hide, value))
    for pattern in _CREDENTIALS if isinstance(value, str) and "://" in value else ():
        value = pattern.sub(r"\1***", value)
    return value


def are_in(value: object) -> bool:
    """Return whether the value has a URL with credentials."""
    return bool(hide(value) != value)


def find(value: object) -> frozenset[str]:
    """Return the credentials in the URLs of a value, at any depth."""
    if isinstance(value, dict | list):
        return frozenset[str]().union(*map(find, value.values() if isinstance(value, dict) else value))
    text = value if isinstance(value, str) and "://" in value else ""
    return frozenset(
        each[0].removeprefix(each[1]) for pattern in _CREDENTIALS for each in pattern.finditer(text)
    )


def have_white_space(value: object) -> bool:
    """Return whether the credentials in a URL have white space, at which other programs end the URL."""
    if isinstance(value, dict | list):
        return any(map(have_white_space, value.values() if isinstance(value, dict) else value))
    found = (each for pattern in _WITH_WHITE_SPACE for each in pattern.finditer(str(value)))
    return any(re.search(r"\s", each[0].removeprefix(each[1])) for each in found)


@functools.cache
def fingerprint(url: str) -> str:
    """Return a digest that makes guessing the password slow, or "" if the URL has no credentials."""
    if not are_in(url):
        return ""
    return hashlib.pbkdf2_hmac("sha256", url.encode(), hide(url).encode(), 600_000, 4).hex()
