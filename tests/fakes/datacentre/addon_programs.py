"""The status that the pods of the gateway and of cert-manager give to their objects."""

from __future__ import annotations

from typing import Any

from tests.fakes.datacentre.store import Store


def reconcile(store: Store) -> None:
    if not store.get("namespaces", "projectcontour") and not store.get("namespaces", "cert-manager"):
        return
    if nodes := _nodes_with_pods(store, "projectcontour"):
        ingress = [{"ip": store.get("nodes", name)["status"]["addresses"][0]["address"]} for name in nodes]
        _report(store, "gateways", "projectcontour/contour", listeners=[{"name": "http"}])
        _report(store, "services", "projectcontour/envoy-nodes", loadBalancer={"ingress": ingress})
    if _nodes_with_pods(store, "cert-manager"):
        _report(store, "certificates", "cert-manager/cluster", notAfter="2099-01-01T00:00:00Z")


def webhook_is_down(store: Store, group: str) -> bool:
    """Return whether cert-manager's webhook must admit this API group, but is not ready."""
    webhook = group.startswith("cert-manager.io/") and store.get("deployments", "cert-manager/webhook")
    return bool(webhook) and not webhook.get("status", {}).get("readyReplicas")


def _nodes_with_pods(store: Store, namespace: str) -> list[str]:
    pods = (each for each in store.list("pods") if each["metadata"]["namespace"] == namespace)
    return sorted({each["spec"]["nodeName"] for each in pods if each["status"]["phase"] == "Running"})


def _report(store: Store, resource: str, name: str, **status: Any) -> None:
    if obj := store.get(resource, name):
        store.put(resource, {**obj, "status": status})
