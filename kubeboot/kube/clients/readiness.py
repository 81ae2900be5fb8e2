"""Chooses a ready API server among several."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TypeVar

from kubeboot.base import retries, unknown
from kubeboot.kube.clients.api import ApiView

A = TypeVar("A", bound=ApiView)


def first_ready(apis: Iterable[A], is_in_vain: Callable[[], bool] = lambda: False) -> A | unknown.Unknown:
    """Return the first server that is ready, or Unknown if none has been for the whole retry period.

    The servers are asked in turn, so one that is down does not delay the others. `apis` is read lazily.
    After each round, `is_in_vain` can end the wait.
    """
    return retries.first(apis, lambda api: api.readiness_problem(), is_in_vain)
