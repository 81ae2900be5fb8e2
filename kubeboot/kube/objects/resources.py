"""What pods request, and whether a Node has that much."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Any

from kubeboot.config import syntax
from kubeboot.kube.clients.api import Object

Amounts = Mapping[str, Decimal]
"""By the name of the resource; `pods` counts them."""
_RESOURCES = ("cpu", "memory")


def lacking(node: Object, needed: Sequence[Amounts]) -> list[str]:
    """Return the resources of which the Node has less than these pods request."""
    has = node.get("status", {}).get("allocatable") or {}
    return [
        name
        for name in (*_RESOURCES, "pods")
        if name in has and sum(each[name] for each in needed) > _number(has[name])
    ]


def requests(spec: Mapping[str, Any]) -> Amounts:
    """Add up requests like the kubelet: containers and sidecars run together, init containers in turn."""
    initial = spec.get("initContainers") or ()
    sidecars = [each for each in initial if each.get("restartPolicy") == "Always"]
    together = [_requested(each) for each in (*spec["containers"], *sidecars)]
    alone = [_requested(each) for each in (*initial, spec)]
    overhead = amounts(spec.get("overhead") or {})
    most = {
        name: max(sum((each[name] for each in together), Decimal()), *(each[name] for each in alone))
        for name in _RESOURCES
    }
    return {**{name: most[name] + overhead[name] for name in _RESOURCES}, "pods": Decimal(1)}


def _requested(owner: Mapping[str, Any]) -> Amounts:
    return amounts((owner.get("resources") or {}).get("requests") or {})


def amounts(quantities: Mapping[str, str], pods: int = 0) -> Amounts:
    """Convert quantities such as 100Mi to numbers."""
    return {**{name: _number(quantities.get(name, "0")) for name in _RESOURCES}, "pods": Decimal(pods)}


def _number(quantity: str) -> Decimal:
    return syntax.parse_quantity(str(quantity)) or Decimal()
