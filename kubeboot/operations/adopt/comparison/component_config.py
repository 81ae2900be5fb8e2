"""KubeletConfiguration and KubeProxyConfiguration, in which kubeadm writes zeros for unset fields."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from kubeboot.config.derived import value_at
from kubeboot.operations.adopt.comparison.differences import Difference

_ZEROS: tuple[object, ...] = ("", "0s", [], {})
_ZERO_IS_A_VALUE = frozenset(
    {"resolvConf", "evictionHard", "enforceNodeAllocatable", "tcpCloseWaitTimeout", "tcpEstablishedTimeout"}
)
_ZERO_IS_UNSET = frozenset({"burst", "qps", "flushFrequency", "readOnlyPort"})


def without_zeros(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return only the fields that are set."""
    inner = {
        name: without_zeros(value) if isinstance(value, Mapping) else value for name, value in fields.items()
    }
    return {name: value for name, value in inner.items() if _is_set(name, value)}


def _is_set(name: str, value: object) -> bool:
    if value is None or (name in _ZERO_IS_UNSET and not value):
        return False
    return name in _ZERO_IS_A_VALUE or value not in _ZEROS


def without_defaults(differences: Iterable[Difference], defaults: Mapping[str, Any]) -> Iterator[Difference]:
    """Drop the differences between an unset field and its default value."""
    for each in differences:
        default = value_at(defaults, each.path)
        if (each.before, each.after) not in ((None, default), (default, None)):
            yield each
