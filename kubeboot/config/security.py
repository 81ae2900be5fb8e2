"""The flags, files and kubelet fields that the security profiles add to kubeadm's settings.

`kubeadm` adds nothing. `default` must not break an ordinary workload. `hardened` may refuse workloads.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Mapping
from typing import Any

from kubeboot.base import templating, yaml_text
from kubeboot.config import oidc, versions
from kubeboot.config.spec import Admission, ClusterSpec, Component

Flags = tuple[tuple[str, str], ...]

NEW_CLUSTER_PROFILE = "default"
SYSTEM_NAMESPACES = ("kube-system", "kube-flannel")
"""Pods in these namespaces use the host network, which the Pod Security levels do not allow."""
TLS_VERSION = "VersionTLS12"
TLS_CIPHER_SUITES = (
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
)
"""The cipher suites for TLS 1.2. The TLS 1.3 suites are always enabled."""
ANONYMOUS_PATHS = (
    "/livez",
    "/readyz",
    "/healthz",
    "/api/v1/namespaces/kube-public/configmaps/cluster-info",
)
"""The paths that probes, load balancers and joining machines request anonymously."""
_ISSUER_PATHS = ("/.well-known/openid-configuration", "/openid/v1/jwks")
"""Workload identity federation reads these anonymously. RBAC denies that until the user grants it."""

_COMPONENT_FLAGS: Flags = (
    ("profiling", "false"),
    ("tls-cipher-suites", ",".join(TLS_CIPHER_SUITES)),
    ("tls-min-version", TLS_VERSION),
)
SHORT_TOKENS = ("service-account-extend-token-expiration", "false")
"""This breaks programs that read their token only once, such as Multus."""
_API_SERVER_FLAGS: Flags = (
    *_COMPONENT_FLAGS,
    SHORT_TOKENS,
    # Without this, a terminating API server waits for open watches until the kubelet kills it after 30 s.
    ("shutdown-watch-termination-grace-period", "5s"),
)
_HARDENED_PLUGINS = "NodeRestriction,DenyServiceExternalIPs,EventRateLimit"
"""AlwaysPullImages is omitted, because a node could not start images from a bundle with it. Kubelets check
the credentials for images that they have pulled."""
_EVENT_LIMITS = (
    {"type": "Namespace", "qps": 50, "burst": 100, "cacheSize": 2000},
    {"type": "User", "qps": 50, "burst": 100, "cacheSize": 2000},
)
_AUDIT_FLAGS = frozenset({"audit-policy-file", "audit-log-path"})
_AUTHENTICATION_V1 = 34
"""The minor version from which the AuthenticationConfiguration has version v1."""


def is_on(spec: ClusterSpec) -> bool:
    """Return whether the cluster's profile adds settings to kubeadm's."""
    return spec.profile != "kubeadm"


def _is_lenient(spec: ClusterSpec) -> bool:
    return spec.compatibility and spec.profile != "hardened"


def component_flags(spec: ClusterSpec, component: Component) -> Flags:
    """Return the flags for kube-controller-manager and kube-scheduler, except those that the user sets."""
    return without_configured(_COMPONENT_FLAGS, component) if is_on(spec) else ()


def api_server_flags(spec: ClusterSpec) -> Flags:
    """Return the flags for kube-apiserver, except those that the user sets."""
    plugins = (("enable-admission-plugins", _HARDENED_PLUGINS),) if spec.profile == "hardened" else ()
    flags = (each for each in _API_SERVER_FLAGS if not (each == SHORT_TOKENS and _is_lenient(spec)))
    return without_configured((*flags, *plugins), spec.api_server) if is_on(spec) else ()


def without_configured(flags: Flags, component: Component) -> Flags:
    """Return the flags that the user does not set."""
    configured = _flag_names(component)
    return tuple((name, value) for name, value in flags if name not in configured)


def _flag_names(component: Component) -> frozenset[str]:
    return frozenset(argument.name for argument in component.extra_args)


def audit_policy(spec: ClusterSpec) -> Mapping[str, Any]:
    """Return the user's or the profile's audit policy. It is empty without a log, or if flags set it up."""
    if spec.audit.policy or not is_on(spec) or _flag_names(spec.api_server) & _AUDIT_FLAGS:
        return spec.audit.policy
    return _default_audit_policy()


@functools.cache
def _default_audit_policy() -> Mapping[str, Any]:
    policy: Mapping[str, Any] = yaml_text.load(templating.template("security/audit-policy.yaml"))
    return policy


def authentication_config(spec: ClusterSpec) -> Mapping[str, Any]:
    """Return the AuthenticationConfiguration: OIDC issuers, and the profile's limit on anonymous requests.

    The API server refuses the whole file together with OIDC flags, and the limit with `--anonymous-auth`.
    """
    flags = _flag_names(spec.api_server)
    if "authentication-config" in flags or any(name.startswith(oidc.FLAG_PREFIX) for name in flags):
        return {}
    sections: dict[str, Any] = {}
    if is_on(spec) and "anonymous-auth" not in flags:
        paths = (*ANONYMOUS_PATHS, *(_ISSUER_PATHS if _is_lenient(spec) else ()))
        sections["anonymous"] = {"enabled": True, "conditions": [{"path": path} for path in paths]}
    if spec.oidc:
        sections["jwt"] = [oidc.authenticator(issuer) for issuer in spec.oidc]
    version = "v1beta1" if versions.is_before(spec.kubernetes_version, _AUTHENTICATION_V1) else "v1"
    head = {"apiVersion": f"apiserver.config.k8s.io/{version}", "kind": "AuthenticationConfiguration"}
    return {**head, **sections} if sections else {}


def admission_config(spec: ClusterSpec) -> Mapping[str, Any]:
    """Return the user's AdmissionConfiguration, plus the profile's plugins that it does not configure."""
    admission: Admission = spec.admission
    if not is_on(spec) or "admission-control-config-file" in _flag_names(spec.api_server):
        return admission.config
    configured = admission.config.get("plugins") or []
    names = {plugin.get("name") for plugin in configured}
    return {
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AdmissionConfiguration",
        **admission.config,
        "plugins": [*configured, *(plugin for plugin in _plugins(spec) if plugin["name"] not in names)],
    }


def _plugins(spec: ClusterSpec) -> tuple[dict[str, Any], ...]:
    if spec.profile != "hardened":
        return (_pod_security(enforce="privileged", warn="baseline"),)
    limits = {
        "apiVersion": "eventratelimit.admission.k8s.io/v1alpha1",
        "kind": "Configuration",
        "limits": list(_EVENT_LIMITS),
    }
    return (
        _pod_security(enforce="baseline", warn="restricted"),
        {"name": "EventRateLimit", "configuration": limits},
    )


def _pod_security(enforce: str, warn: str) -> dict[str, Any]:
    """Return the Pod Security configuration for namespaces without labels."""
    levels = {"enforce": enforce, "audit": warn, "warn": warn}
    configuration = {
        "apiVersion": "pod-security.admission.config.k8s.io/v1",
        "kind": "PodSecurityConfiguration",
        "defaults": {**levels, **{f"{mode}-version": "latest" for mode in levels}},
        "exemptions": {"namespaces": list(SYSTEM_NAMESPACES)},
    }
    return {"name": "PodSecurity", "configuration": configuration}


@dataclasses.dataclass(frozen=True)
class PodSecurity:
    """How the API servers run the admission plugin."""

    is_enabled: bool = True
    is_known: bool = True
    """False if its configuration is in a file of the user, so that the following fields say nothing."""
    default: str = "privileged"
    """The level of a namespace without a label."""
    exempt: tuple[str, ...] = ()
    """The namespaces whose labels it ignores."""


def pod_security(spec: ClusterSpec) -> PodSecurity:
    """Return the settings that result from the profile, `admission` and the API server's flags."""
    flags = (each for each in spec.api_server.extra_args if each.name == "disable-admission-plugins")
    is_enabled = not any("PodSecurity" in each.value.split(",") for each in flags)
    plugins = admission_config(spec).get("plugins") or ()
    plugin: Mapping[str, Any] = next((each for each in plugins if each.get("name") == "PodSecurity"), {})
    if "admission-control-config-file" in _flag_names(spec.api_server) or plugin.get("path"):
        return PodSecurity(is_enabled, is_known=False)
    configuration = plugin.get("configuration") or {}
    default = (configuration.get("defaults") or {}).get("enforce") or "privileged"
    exempt = (configuration.get("exemptions") or {}).get("namespaces") or ()
    return PodSecurity(is_enabled, default=default, exempt=tuple(exempt))


def kubelet_fields(spec: ClusterSpec) -> dict[str, Any]:
    """Return the profile's fields for the KubeletConfiguration that all nodes share."""
    if not is_on(spec):
        return {}
    return {
        "enableProfilingHandler": False,
        # the kubelet's chains block other machines from reaching services that listen on 127.0.0.1
        "makeIPTablesUtilChains": True,
        "tlsCipherSuites": list(TLS_CIPHER_SUITES),
        "tlsMinVersion": TLS_VERSION,
        **(_HARDENED_KUBELET if spec.profile == "hardened" else {}),
    }


_HARDENED_KUBELET: Mapping[str, Any] = {
    "podPidsLimit": 4096,
    "seccompDefault": True,
    "streamingConnectionIdleTimeout": "1h0m0s",
}
