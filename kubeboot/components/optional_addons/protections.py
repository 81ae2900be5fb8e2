"""Finds the protections that enabled built-in addons lack, apart from the place of their controllers."""

from __future__ import annotations

from kubeboot.config import addons
from kubeboot.config.addon_stores import RESTRICTED, STORES
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.records.addon_records import LABEL


def speaker_changes_services(api: ApiView) -> bool:
    """Return whether the role of MetalLB's speakers covers a Service's status."""
    role = api.get(rbac.API_VERSION, "ClusterRole", "metallb")
    if role is None or (role["metadata"].get("labels") or {}).get(LABEL) != "metallb":
        return False
    return any("services/status" in rule.get("resources", ()) for rule in role.get("rules") or ())


def open_stores(spec: ClusterSpec) -> tuple[str, ...]:
    """Return the stores that are open to all pods, although kubeboot could close them in this cluster."""
    can_close = spec.networking.traits.policies_match_machines and spec.network_policies.enforced
    enabled = (name for name in STORES if can_close and addons.is_enabled(spec, name))
    return tuple(name for name in enabled if spec.addons[name].get(RESTRICTED) is False)
