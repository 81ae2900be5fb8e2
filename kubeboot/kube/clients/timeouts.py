"""The value of --timeout-scale for requests to API servers and etcd.

It applies to the whole process, so that no caller can create a client without it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

_scales = [1.0]


@contextlib.contextmanager
def scaled_by(factor: float) -> Iterator[None]:
    """Multiply the timeouts of all clients that any thread creates within the block."""
    _scales.append(factor)
    try:
        yield
    finally:
        _scales.pop()


def scale() -> float:
    """Return the current factor."""
    return _scales[-1]
