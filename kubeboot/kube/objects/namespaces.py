"""Listing of all objects in a namespace, of every kind."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from kubeboot.base import errors
from kubeboot.kube.clients.api import ApiError, ApiView, Object
from kubeboot.kube.clients.kinds import api_path

_NOT_FOUND = 404
_VERBS = {"delete", "list"}
_TRANSIENT = ("Endpoints", "Event", "Lease")
"""Kinds that a namespace's workloads and Services create, and recreate, automatically."""


def contents(api: ApiView, namespace: str, ending: Collection[str] = ()) -> tuple[Object, ...]:
    """Return the objects that would be lost with a namespace, with their metadata alone.

    `ending`: API versions that are being removed, and so need not respond.
    """
    return tuple(
        obj
        for api_version, kind in _kinds(api, ending)
        if kind not in _TRANSIENT
        for obj in api.list(api_version, kind, namespace, keep=_identity)
        if not _is_in_every_namespace(obj)
    )


def _kinds(api: ApiView, ending: Collection[str]) -> Iterator[tuple[str, str]]:
    """API version and kind of everything that has a namespace and can be deleted, each kind once."""
    groups = api.ask("/apis")["groups"]
    versions = ["v1", *(version["groupVersion"] for group in groups for version in group["versions"])]
    seen: set[tuple[str, str]] = set()
    for version in versions:
        group = version.rpartition("/")[0]
        for row in _resources(api, version, ending):
            kind = str(row["kind"])
            if row["namespaced"] and set(row["verbs"]) >= _VERBS and (group, kind) not in seen:
                seen.add((group, kind))
                yield version, kind


def _resources(api: ApiView, version: str, ending: Collection[str]) -> tuple[Object, ...]:
    """Return the resources of an API version, without subresources; none if it has just been removed."""
    try:
        rows = api.ask(api_path(version)).get("resources") or ()
    except errors.KubebootError as error:
        if version in ending or (isinstance(error, ApiError) and error.status == _NOT_FOUND):
            return ()
        raise errors.Unreachable(
            f"the API {version} does not respond, so its objects cannot be listed: {error.message}",
            hint="`kubectl get apiservices` shows which Service provides this API; no namespace can be "
            "deleted while it is unavailable",
            reason=error.reason,
        ) from None
    return tuple(row for row in rows if "/" not in row["name"])


def _identity(obj: Object) -> Object:
    return {name: obj[name] for name in ("apiVersion", "kind", "metadata", "type") if name in obj}


def _is_in_every_namespace(obj: Object) -> bool:
    """Return whether Kubernetes creates this object in every namespace."""
    return (obj["kind"], obj["metadata"]["name"]) in (
        ("ConfigMap", "kube-root-ca.crt"),
        ("ServiceAccount", "default"),
    ) or obj.get("type") == "kubernetes.io/service-account-token"
