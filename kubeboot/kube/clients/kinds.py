"""The API path of each kind: a table of those that kubeboot uses, and API discovery for the others."""

from __future__ import annotations

import dataclasses
import threading
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Any

from kubeboot.base import quoting
from kubeboot.kube.clients.api import ApiError


class InvalidName(ApiError):
    """A value cannot be part of an API path, so no request was sent."""

    def __init__(self, value: object) -> None:
        super().__init__(f"{value!r} is not a valid name in the Kubernetes API", status=400)


def join(*segments: str) -> str:
    """Return the path of these segments, none of which can select another path."""
    try:
        return "".join(f"/{quoting.segment(each)}" for each in segments)
    except quoting.MalformedName as error:
        raise InvalidName(*error.args) from None


@dataclasses.dataclass(frozen=True)
class Resource:
    """A kind's resource, such as `pods`."""

    api_version: str
    plural: str
    namespaced: bool

    @property
    def root(self) -> str:
        """`/api/v1` or `/apis/<group>/<version>`."""
        return api_path(self.api_version)

    def path(self, namespace: str | None = None, *names: str) -> str:
        """Return the path of a collection, or with `names` that of an object or its subresource.

        Without a namespace, it is the collection of all namespaces.
        """
        where = ("namespaces", namespace) if self.namespaced and namespace else ()
        return self.root + join(*where, self.plural, *names)


def api_path(api_version: str) -> str:
    """Return the path that lists the resources of an API version."""
    return join("apis", *api_version.split("/", 1)) if "/" in api_version else join("api", api_version)


_RBAC = "rbac.authorization.k8s.io/v1"
_ADMISSION = "admissionregistration.k8s.io/v1"
_BUILT_IN = (
    ("v1", "ConfigMap", "configmaps", True),
    ("v1", "Endpoints", "endpoints", True),
    ("v1", "Event", "events", True),
    ("v1", "Namespace", "namespaces", False),
    ("v1", "Node", "nodes", False),
    ("v1", "PersistentVolume", "persistentvolumes", False),
    ("v1", "PersistentVolumeClaim", "persistentvolumeclaims", True),
    ("v1", "Pod", "pods", True),
    ("v1", "Secret", "secrets", True),
    ("v1", "Service", "services", True),
    ("v1", "ServiceAccount", "serviceaccounts", True),
    (_ADMISSION, "ValidatingAdmissionPolicy", "validatingadmissionpolicies", False),
    (_ADMISSION, "ValidatingAdmissionPolicyBinding", "validatingadmissionpolicybindings", False),
    ("apps/v1", "DaemonSet", "daemonsets", True),
    ("apps/v1", "Deployment", "deployments", True),
    ("apps/v1", "ReplicaSet", "replicasets", True),
    ("apps/v1", "StatefulSet", "statefulsets", True),
    ("certificates.k8s.io/v1", "CertificateSigningRequest", "certificatesigningrequests", False),
    ("coordination.k8s.io/v1", "Lease", "leases", True),
    ("discovery.k8s.io/v1", "EndpointSlice", "endpointslices", True),
    ("networking.k8s.io/v1", "IPAddress", "ipaddresses", False),
    ("networking.k8s.io/v1", "NetworkPolicy", "networkpolicies", True),
    ("policy/v1", "PodDisruptionBudget", "poddisruptionbudgets", True),
    (_RBAC, "ClusterRole", "clusterroles", False),
    (_RBAC, "ClusterRoleBinding", "clusterrolebindings", False),
    (_RBAC, "Role", "roles", True),
    (_RBAC, "RoleBinding", "rolebindings", True),
    ("scheduling.k8s.io/v1", "PriorityClass", "priorityclasses", False),
    ("storage.k8s.io/v1", "CSINode", "csinodes", False),
    ("storage.k8s.io/v1", "StorageClass", "storageclasses", False),
    ("storage.k8s.io/v1", "VolumeAttachment", "volumeattachments", False),
)
RESOURCES: Mapping[tuple[str, str], Resource] = MappingProxyType(
    {(version, kind): Resource(version, plural, spaced) for version, kind, plural, spaced in _BUILT_IN}
)
PODS = RESOURCES["v1", "Pod"]


def may_exist(api_version: str, invalid_name: str) -> bool:
    """Return whether an object can have a name that `join` refuses. Roles and bindings may begin with `-`."""
    return api_version == _RBAC and invalid_name.startswith("-")


@dataclasses.dataclass(frozen=True)
class Subresource:
    """A subresource that is created through its parent, which has the same name."""

    parent: tuple[str, str]
    name: str


SUBRESOURCES: Mapping[tuple[str, str], Subresource] = MappingProxyType(
    {("authentication.k8s.io/v1", "TokenRequest"): Subresource(("v1", "ServiceAccount"), "token")}
)


class Kinds:
    """The resources of one API server; `list_resources` reads those of an API version from its path."""

    def __init__(self, list_resources: Callable[[str], Sequence[Mapping[str, Any]]]) -> None:
        self._list_resources = list_resources
        self._resources: dict[tuple[str, str], Resource] = dict(RESOURCES)
        self._lock = threading.Lock()

    def find(self, api_version: str, kind: str) -> Resource | None:
        """Return the resource of a kind, or with this plural name; None while the server has none."""
        with self._lock:
            known = self._resources.get((api_version, kind))
        if known is not None:
            return known
        for row in self._list_resources(api_path(api_version)):
            if kind in (row["kind"], row["name"]) and "/" not in row["name"]:
                resource = Resource(api_version, str(row["name"]), bool(row["namespaced"]))
                with self._lock:
                    self._resources[api_version, kind] = resource
                return resource
        return None
