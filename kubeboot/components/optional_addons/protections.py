"""Finds the protections that enabled built-in addons lack, apart from the place of their controllers."""

from __future__ import annotations

from kubeboot.components.optional_addons import issuer_names, store_login
from kubeboot.config import addons
from kubeboot.config.addon_stores import RESTRICTED, STORES, is_policy_enforced
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.records.addon_records import LABEL, ObjectKey


def speaker_changes_services(api: ApiView) -> bool:
    """Return whether the role of MetalLB's speakers covers a Service's status."""
    role = api.get(rbac.API_VERSION, "ClusterRole", "metallb")
    if role is None or (role["metadata"].get("labels") or {}).get(LABEL) != "metallb":
        return False
    return any("services/status" in rule.get("resources", ()) for rule in role.get("rules") or ())


def open_stores(spec: ClusterSpec) -> tuple[str, ...]:
    """Return the stores whose options open them to all pods."""
    enabled = (name for name in STORES if addons.is_enabled(spec, name))
    return tuple(name for name in enabled if spec.addons[name].get(RESTRICTED) is False)


def lacks_guard(api: ApiView, spec: ClusterSpec, name: str) -> bool:
    """Return whether an object is missing that should close a store, or limit the issuer `cluster`."""
    if name == issuer_names.ADDON:
        return any(api.get(*key) is None for key in issuer_names.POLICY_OBJECTS)
    if name not in STORES or name in open_stores(spec):
        return False
    login = store_login.own_secret(name)
    policy = ObjectKey("networking.k8s.io/v1", "NetworkPolicy", f"kubeboot-{name}", login.namespace)
    return api.get(*(policy if is_policy_enforced(spec) else login)) is None
