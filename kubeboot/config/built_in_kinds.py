"""The API groups and kinds that Kubernetes itself serves, for decisions that are made without a cluster."""

from __future__ import annotations

from collections.abc import Mapping

_KINDS: Mapping[str, tuple[str, str]] = {
    "v1": (
        "ConfigMap Endpoints LimitRange PersistentVolumeClaim Pod PodTemplate ReplicationController"
        " ResourceQuota Secret Service ServiceAccount",
        "Namespace Node PersistentVolume",
    ),
    "admissionregistration.k8s.io/v1": (
        "",
        "MutatingWebhookConfiguration ValidatingAdmissionPolicy ValidatingAdmissionPolicyBinding"
        " ValidatingWebhookConfiguration",
    ),
    "apiextensions.k8s.io/v1": ("", "CustomResourceDefinition"),
    "apiregistration.k8s.io/v1": ("", "APIService"),
    "apps/v1": ("ControllerRevision DaemonSet Deployment ReplicaSet StatefulSet", ""),
    "autoscaling/v1": ("HorizontalPodAutoscaler", ""),
    "autoscaling/v2": ("HorizontalPodAutoscaler", ""),
    "batch/v1": ("CronJob Job", ""),
    "certificates.k8s.io/v1": ("", "CertificateSigningRequest"),
    "coordination.k8s.io/v1": ("Lease", ""),
    "discovery.k8s.io/v1": ("EndpointSlice", ""),
    "events.k8s.io/v1": ("Event", ""),
    "flowcontrol.apiserver.k8s.io/v1": ("", "FlowSchema PriorityLevelConfiguration"),
    "networking.k8s.io/v1": ("Ingress NetworkPolicy", "IPAddress IngressClass ServiceCIDR"),
    "node.k8s.io/v1": ("", "RuntimeClass"),
    "policy/v1": ("PodDisruptionBudget", ""),
    "rbac.authorization.k8s.io/v1": ("Role RoleBinding", "ClusterRole ClusterRoleBinding"),
    "scheduling.k8s.io/v1": ("", "PriorityClass"),
    "storage.k8s.io/v1": ("CSIStorageCapacity", "CSIDriver CSINode StorageClass VolumeAttachment"),
}
"""The namespaced and the cluster-scoped kinds that every supported Kubernetes version serves."""
_OTHER_GROUPS = (
    "authentication.k8s.io", "authorization.k8s.io", "extensions", "resource.k8s.io",
    "storagemigration.k8s.io",
)  # fmt: skip
_NEWER_CLUSTER_SCOPED = (
    "ClusterTrustBundle", "DeviceClass", "MutatingAdmissionPolicy", "MutatingAdmissionPolicyBinding",
    "ResourceSlice", "VolumeAttributesClass",
)  # fmt: skip


def group_of(api_version: str) -> str:
    """`apps` for `apps/v1`; empty for the core group."""
    return api_version.rpartition("/")[0]


GROUPS = frozenset((*map(group_of, _KINDS), *_OTHER_GROUPS))
CLUSTER_SCOPED = frozenset(
    (*(kind for _, kinds in _KINDS.values() for kind in kinds.split()), *_NEWER_CLUSTER_SCOPED)
)
ALWAYS_SERVED = (
    *_KINDS,
    *(f"{version}/{kind}" for version, kinds in _KINDS.items() for kind in " ".join(kinds).split()),
)
"""As `apps/v1` and `apps/v1/Deployment`."""


def is_custom(api_version: str) -> bool:
    """Return whether objects of this API version need a CustomResourceDefinition or an APIService."""
    return group_of(api_version) not in GROUPS
