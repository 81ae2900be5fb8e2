"""Finds the credentials in URLs, which make an addon option secret whatever its description says."""

from __future__ import annotations

import functools
import hashlib
import re
from typing import Any

_CREDENTIALS = (
    # A password may have unescaped characters, but `host:5000/image@sha256:…` has none.
    re.compile(r"(://)[^\s/:\[]*:(?!\d+[/,])(?:(?!://)\S)*(?=@)"),
    re.compile(r"(https?://)[^\s/?#@]+(?=@)", re.IGNORECASE),
    re.compile(r"([?&][\w-]*(?:token|password|secret|api[_-]?key|signature)=)[^\s&#]+", re.IGNORECASE),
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


@functools.cache
def fingerprint(url: str) -> str:
    """Return a digest that makes guessing the password slow, or "" if the URL has no credentials."""
    if not are_in(url):
        return ""
    return hashlib.pbkdf2_hmac("sha256", url.encode(), hide(url).encode(), 600_000, 4).hex()
