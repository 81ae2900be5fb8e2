"""Formatting of object names for messages."""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.kube.clients.api import Object


def full_name(obj: Object) -> str:
    """namespace/name."""
    return f"{obj['metadata']['namespace']}/{obj['metadata']['name']}"


def shortened(names: Iterable[str], shown: int = 5) -> str:
    """Return the first few names, and the number of remaining ones."""
    listed = list(names)
    more = len(listed) - shown
    return ", ".join(listed[:shown]) + (f" and {more} more" if more > 0 else "")


def list_names(objects: Iterable[Object]) -> str:
    """Return the full names of the first few objects, and the number of remaining ones."""
    return shortened(map(full_name, objects))
