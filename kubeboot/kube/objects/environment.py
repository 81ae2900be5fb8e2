"""Environment variables of the control plane's components.

Their names are in ConfigMaps, and their values in a Secret. Whoever can read the mirror pods also sees them.
"""

from __future__ import annotations

import base64
from collections.abc import Callable, Mapping

from kubeboot.config.spec import ClusterSpec, Component, Variable
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiAccessDenied, ApiView, Object

ENVIRONMENT_SECRET = "kubeboot-environment"  # noqa: S105 - its name
_SECTIONS = ("api_server", "controller_manager", "scheduler", "etcd")

ValueOf = Callable[[str, Variable], str]


def without_values(spec: ClusterSpec) -> ClusterSpec:
    """Return the spec with empty values for all variables."""
    return _map_values(spec, lambda key, variable: "")


def objects(spec: ClusterSpec) -> tuple[Object, ...]:
    """Return the Secret with the values; none when there are no variables."""
    data: dict[str, str] = {}

    def collect(key: str, variable: Variable) -> str:
        data[key] = base64.b64encode(variable.value.encode()).decode()
        return variable.value

    _map_values(spec, collect)
    meta = {"name": ENVIRONMENT_SECRET, "namespace": KUBE_SYSTEM}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": meta, "type": "Opaque", "data": data}
    return (secret,) if data else ()


def with_values(spec: ClusterSpec, api: ApiView) -> ClusterSpec:
    """Return a cluster's stored spec with the values, if these credentials may read them.

    A value that the ConfigMap itself contains is kept.
    """
    if not any(not v.value for section in _SECTIONS for v in getattr(spec, section).extra_envs):
        return spec
    try:
        secret = api.get("v1", "Secret", ENVIRONMENT_SECRET, KUBE_SYSTEM)
    except ApiAccessDenied:
        return spec
    data: Mapping[str, str] = (secret or {}).get("data") or {}
    return _map_values(spec, lambda key, v: v.value or base64.b64decode(data.get(key, "")).decode())


def with_values_of(spec: ClusterSpec, other: ClusterSpec) -> ClusterSpec:
    """Return a stored spec with the values that another copy of it has."""
    values = {
        f"{section}.{v.name}": v.value for section in _SECTIONS for v in getattr(other, section).extra_envs
    }
    return _map_values(spec, lambda key, v: v.value or values.get(key, ""))


def _map_values(spec: ClusterSpec, value_of: ValueOf) -> ClusterSpec:
    sections: dict[str, Component] = {section: getattr(spec, section) for section in _SECTIONS}
    changed = {
        section: component.model_copy(
            update={
                "extra_envs": tuple(
                    v.model_copy(update={"value": value_of(f"{section}.{v.name}", v)})
                    for v in component.extra_envs
                )
            }
        )
        for section, component in sections.items()
        if component.extra_envs
    }
    return spec.model_copy(update=changed) if changed else spec
