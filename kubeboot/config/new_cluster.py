"""The defaults that apply only to new clusters, and the versions that a new cluster can have.

The model's defaults add nothing to what kubeadm sets up, because they also describe an adopted cluster. These
defaults are set when a cluster is created, and are then stored with it.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TypeVar

from kubeboot.base import errors
from kubeboot.config import derived, versions
from kubeboot.config.security import NEW_CLUSTER_PROFILE
from kubeboot.config.spec import ClusterSpec, Model

M = TypeVar("M", bound=Model)
_SIGNING_ALGORITHM = "RSA-2048"
"""Some identity providers, such as Entra ID, reject tokens with an ECDSA signature."""


def with_defaults(spec: ClusterSpec, skipped: Collection[str] = ()) -> ClusterSpec:
    """Return the spec of a new cluster, in which unset fields have the defaults for new clusters.

    `skipped` lists the skipped phases. As with kubeadm, skipping kube-proxy disables it permanently.
    """
    has_own_encryption = any(arg.name == "encryption-provider-config" for arg in spec.api_server.extra_args)
    spec = _fill(spec, profile=NEW_CLUSTER_PROFILE, compatibility=True)
    traits, is_tuned = spec.networking.traits, spec.profile != "kubeadm"
    signing = None if "algorithm" in spec.certificates.model_fields_set else _SIGNING_ALGORITHM
    sections = {
        "api_server": _fill(
            spec.api_server,
            encrypt_secrets=not has_own_encryption,
            verify_kubelets=derived.kubelets_are_signed(spec) or None,
        ),
        "networking": _fill(
            spec.networking,
            kube_proxy=spec.networking.kube_proxy and "proxy" not in skipped,
            restrict_ports=True,
            restrict_metrics=True,
            restrict_vxlan=None if traits.is_managed else True,
        ),
        "network_policies": _fill(
            spec.network_policies, enforced=traits.needs_policy_enforcer or traits.enforces_policies
        ),
        "certificates": _fill(spec.certificates, service_account_algorithm=signing),
        "artifacts": _fill(spec.artifacts, delivery="push" if spec.artifacts.is_offline else "auto"),
    }
    changed = {name: section for name, section in sections.items() if section != getattr(spec, name)}
    return _fill(spec, save_memory=is_tuned, tune_resources=is_tuned).model_copy(update=changed)


def _fill(model: M, **defaults: object) -> M:
    """Set the fields that have no value of their own, where the default differs from the model's."""
    own = {name for name in model.model_fields_set if getattr(model, name) is not None}
    unset = {name: value for name, value in defaults.items() if name not in own}
    return model.model_copy(update={n: value for n, value in unset.items() if value != getattr(model, n)})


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
