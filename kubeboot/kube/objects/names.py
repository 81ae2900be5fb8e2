"""How messages name objects."""

from __future__ import annotations

from collections.abc import Iterable

from kubeboot.kube.clients.api import Object


def full_name(obj: Object) -> str:
    """namespace/name."""
    return f"{obj['metadata']['namespace']}/{obj['metadata']['name']}"


def shortened(names: Iterable[str], shown: int = 5) -> str:
    """The first few, and how many more."""
    listed = list(names)
    more = len(listed) - shown
    return ", ".join(listed[:shown]) + (f" and {more} more" if more > 0 else "")


def list_names(objects: Iterable[Object]) -> str:
    """The full names of the first few, and how many more."""
    return shortened(map(full_name, objects))
