"""Chooses a ready API server among several."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeVar

from kubeboot import retries, unknown
from kubeboot.kube.clients.api import ApiView

A = TypeVar("A", bound=ApiView)


def first_ready(apis: Iterable[A]) -> A | unknown.Unknown:
    """Return the first server that is ready, or Unknown if none has been for the whole retry period.

    The servers are asked in turn, so one that is down does not delay the others. `apis` is read lazily.
    """
    return retries.first(apis, lambda api: api.readiness_problem())
