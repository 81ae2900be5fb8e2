"""Confines a bug to the machine or the check in which it occurs, and never blames anything else for it."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from kubeboot.base import errors, malformed

T = TypeVar("T")

confined: list[Exception] = []
"""The command reports these at its end, because a caller may have continued without the result."""


def confine(work: Callable[[], T]) -> T:
    """Return the result of `work`. Data that no parser has rejected must not stop other machines."""
    try:
        return work()
    except errors.KubebootError:
        raise
    except malformed.SYMPTOMS as error:
        confined.append(error)
        raise as_error(error, logged=False) from error


def as_error(error: BaseException, *, logged: bool) -> errors.KubebootError:
    """Return the error for an exception that kubeboot has not raised deliberately."""
    detail = " ".join(str(error).split())[:300]
    log = "in the log, and " if logged else ""
    return errors.KubebootError(
        f"unexpected {type(error).__name__}{f': {detail}' if detail else ''}",
        hint=f"this is a bug in kubeboot; the traceback is {log}shown by --debug",
        reason="KB_BUG",
    )
