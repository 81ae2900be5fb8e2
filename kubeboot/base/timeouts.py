"""The timeouts that several packages share, and --timeout-scale, which applies to the whole process."""

from __future__ import annotations

import contextlib
import datetime
from collections.abc import Iterator
from typing import TypeVar

T = TypeVar("T")

DRAIN_SECONDS = 300.0
"""How long PodDisruptionBudgets may block a drain, unless --drain-timeout says otherwise."""
WORKLOAD_SECONDS = 600.0
"""How long workloads may take to recover after a machine, unless --workload-timeout says otherwise."""
TOKEN_LIFETIME = datetime.timedelta(hours=24)
"""How long a bootstrap token is valid, unless its command says otherwise. kubeadm has the same default."""

_factors = [1.0]


@contextlib.contextmanager
def pushed(stack: list[T], value: T) -> Iterator[None]:
    """Within the block, the value is the last one of a stack that all threads share."""
    stack.append(value)
    try:
        yield
    finally:
        stack.pop()


def scaled_by(factor: float) -> contextlib.AbstractContextManager[None]:
    """Multiply the timeouts of all threads within the block."""
    return pushed(_factors, factor)


def factor() -> float:
    """Return the current factor."""
    return _factors[-1]


def scaled(seconds: float) -> float:
    """Return the timeout of a wait or a command."""
    return seconds * factor()


def extended(seconds: float) -> float:
    """Return the timeout of a request. It is already short, so a factor below 1 does not apply."""
    return max(seconds, scaled(seconds))
