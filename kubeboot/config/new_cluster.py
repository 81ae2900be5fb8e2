"""The defaults that apply only to new clusters, and the versions that a new cluster can have.

The model's defaults apply to a cluster whose stored configuration lacks the field. A field with a different
default for new clusters is set when the cluster is created and then stored, so no later version changes it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from kubeboot import errors
from kubeboot.config import derived, versions
from kubeboot.config.security import NEW_CLUSTER_PROFILE
from kubeboot.config.spec import ClusterSpec

_SIGNING_ALGORITHM = "RSA-2048"
"""Some identity providers, such as Entra ID, reject tokens with an ECDSA signature."""
DEFAULTS: Mapping[str, object] = {
    "ClusterSpec.profile": NEW_CLUSTER_PROFILE,
    "ClusterSpec.saveMemory": True,
    "ClusterSpec.tuneResources": True,
    "ClusterSpec.compatibility": True,
    "Networking.restrictPorts": True,
    "Networking.restrictMetrics": True,
    "Certificates.serviceAccountAlgorithm": _SIGNING_ALGORITHM,
    "Artifacts.delivery": "auto",
    "ApiServer.encryptSecrets": True,
    "ApiServer.verifyKubelets": True,
}
"""The defaults for new clusters by model and field, for the reference documentation."""


def with_defaults(spec: ClusterSpec, skipped: Collection[str] = ()) -> ClusterSpec:
    """Return the spec of a new cluster, in which unset fields have the defaults for new clusters.

    `skipped` lists the skipped phases. As with kubeadm, skipping kube-proxy disables it permanently.
    """
    api_server = spec.api_server
    has_own_encryption = any(arg.name == "encryption-provider-config" for arg in api_server.extra_args)
    if "encrypt_secrets" not in api_server.model_fields_set and not has_own_encryption:
        api_server = api_server.model_copy(update={"encrypt_secrets": True})
    if api_server.verify_kubelets is None and derived.kubelets_are_signed(spec):
        api_server = api_server.model_copy(update={"verify_kubelets": True})
    profile = spec.profile if "profile" in spec.model_fields_set else NEW_CLUSTER_PROFILE
    networking, policies = spec.networking, spec.network_policies
    traits = networking.traits
    if "proxy" in skipped and "kube_proxy" not in networking.model_fields_set:
        networking = networking.model_copy(update={"kube_proxy": False})
    for name in ("restrict_ports", "restrict_metrics"):
        if getattr(networking, name) is None:
            networking = networking.model_copy(update={name: True})
    if networking.restrict_vxlan is None and not traits.is_managed:
        networking = networking.model_copy(update={"restrict_vxlan": True})
    has_enforcer = traits.needs_policy_enforcer or traits.enforces_policies
    if not has_enforcer and "enforced" not in policies.model_fields_set:
        policies = policies.model_copy(update={"enforced": False})
    updates = {
        "api_server": api_server,
        "profile": profile,
        "compatibility": spec.compatibility is not False,
        "networking": networking,
        "network_policies": policies,
    }
    keys = spec.certificates
    if keys.service_account_algorithm is None and "algorithm" not in keys.model_fields_set:
        updates["certificates"] = keys.model_copy(update={"service_account_algorithm": _SIGNING_ALGORITHM})
    if "delivery" not in spec.artifacts.model_fields_set and not spec.artifacts.is_offline:
        updates["artifacts"] = spec.artifacts.model_copy(update={"delivery": "auto"})
    for name in ("save_memory", "tune_resources"):
        if getattr(spec, name) is None and profile != "kubeadm":
            spec = spec.model_copy(update={name: True})
    return spec.model_copy(update=updates)


def require_version(spec: ClusterSpec, *, has_ca: bool) -> None:
    """Raise ConfigInvalid (KB_VERSION) for a version that only existing clusters can have.

    `has_ca` tells whether the first machine was given an existing cluster's keys, as for a restore.
    """
    oldest = versions.OLDEST_FOR_NEW_CLUSTER
    if versions.is_before(spec.kubernetes_version, oldest) and not has_ca:
        raise errors.ConfigInvalid(
            f"cannot create a new cluster with Kubernetes {spec.kubernetes_version}: kubeboot supports this"
            " version only for adopting and upgrading existing clusters",
            hint=f"set kubernetesVersion to 1.{oldest} or later, or omit it to get 1.{versions.DEFAULT}",
            reason="KB_VERSION",
        )
