"""The interface of everything that prints the engine's events."""

from __future__ import annotations

from typing import Protocol

from kubeboot.engine.events import Event


class Reporter(Protocol):
    """Prints events. Called by one thread at a time."""

    def show(self, event: Event) -> None: ...
    def close(self) -> None: ...
