"""The security profiles: their settings, and the precedence of the user's settings over them."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.components.kubelet import config
from kubeboot.config import component_schema, derived, new_cluster, security
from kubeboot.config.node import NodeSettings
from kubeboot.config.rules import all_rules
from kubeboot.config.spec import ClusterSpec
from kubeboot.config.versions import RELEASES

PROFILES = ("default", "hardened")
POLICY = {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "None"}]}


def spec(profile: str = "default", **fields: Any) -> ClusterSpec:
    return ClusterSpec.model_validate({"profile": profile, **fields}, strict=False)


def with_flag(name: str, value: str = "x", profile: str = "default") -> ClusterSpec:
    return spec(profile, apiServer={"extraArgs": [{"name": name, "value": value}]})


def api_flags(found: ClusterSpec) -> dict[str, str]:
    arguments = derived.api_server(found).extra_args
    assert len({argument.name for argument in arguments}) == len(arguments)
    return {argument.name: argument.value for argument in arguments}


def test_a_new_cluster_gets_the_security_defaults_unless_they_are_overridden() -> None:
    made = new_cluster.with_defaults(ClusterSpec())
    assert (made.profile, made.api_server.encrypt_secrets) == ("default", True)
    assert made.api_server.verify_kubelets
    assert made.networking.restrict_ports
    api_server = {"encryptSecrets": False, "verifyKubelets": False}
    said = spec(
        "kubeadm",
        apiServer=api_server,
        networking={"restrictPorts": False, "restrictMetrics": False},
        artifacts={"delivery": "push"},
        compatibility=False,
        certificates={"algorithm": "ECDSA-P256"},
    )
    assert new_cluster.with_defaults(said) == said


@pytest.mark.parametrize(
    "own",
    [
        {"kubelet": {"serverTLSBootstrap": False}},
        {"kubelet": {"tlsCertFile": "/etc/ssl/kubelet.crt"}},
        {"node": {"kubeletExtraArgs": [{"name": "cloud-provider", "value": "external"}]}},
    ],
)
def test_kubelets_without_cluster_signed_serving_certificates_are_not_verified_by_default(
    own: dict[str, Any],
) -> None:
    assert new_cluster.with_defaults(spec("default", **own)).api_server.verify_kubelets is None


def test_a_users_encryption_configuration_disables_the_default_one() -> None:
    made = new_cluster.with_defaults(with_flag("encryption-provider-config", "/etc/kubernetes/pki/own.yaml"))
    assert not made.api_server.encrypt_secrets
    assert all_rules.check(made) == []


@pytest.mark.parametrize("minor", RELEASES)
@pytest.mark.parametrize("profile", PROFILES)
def test_every_version_supports_the_flags_and_fields_of_the_profiles(profile: str, minor: int) -> None:
    """The validation rules for user settings also apply to the settings of the profiles."""
    found = spec(profile)
    written = spec(
        "kubeadm",
        kubernetesVersion=RELEASES[minor].version,
        audit={"policy": security.audit_policy(found)},
        admission={"config": security.admission_config(found)},
        kubelet={**security.kubelet_fields(found), "protectKernelDefaults": True},
    )
    assert all_rules.check(written) == []
    known = component_schema.for_minor(minor).flags
    assert set(api_flags(found)) <= set(known["kube-apiserver"])
    for component, section in (
        ("kube-controller-manager", derived.controller_manager(found)),
        ("kube-scheduler", derived.scheduler(found)),
    ):
        assert {argument.name for argument in section.extra_args} <= set(known[component])


@pytest.mark.parametrize("name", ["profiling", "tls-cipher-suites", "audit-log-maxage"])
def test_a_users_flag_replaces_the_profiles_flag(name: str) -> None:
    assert api_flags(with_flag(name, "7"))[name] == "7"


@pytest.mark.parametrize("name", ["audit-policy-file", "audit-log-path"])
def test_a_users_audit_flag_disables_the_profiles_audit_settings(name: str) -> None:
    found = with_flag(name)
    assert [flag for flag in api_flags(found) if flag.startswith("audit-")] == [name]
    assert derived.audit_directory(found) is None


@pytest.mark.parametrize("path", ["audit.log", "/audit.log"])
def test_the_audit_log_path_is_also_validated_with_the_profiles_policy(path: str) -> None:
    [problem] = all_rules.check(ClusterSpec.model_validate({"audit": {"log": {"path": path}}}))
    assert problem.path == ("audit", "log", "path")


@pytest.mark.parametrize("name", ["authentication-config", "anonymous-auth", "oidc-issuer-url"])
def test_a_users_authentication_flag_disables_the_profiles_authentication_config(name: str) -> None:
    found = with_flag(name)
    assert security.authentication_config(found) == {}
    assert set(api_flags(found)) & {"authentication-config", name} == {name}


def test_a_users_audit_policy_replaces_the_profiles_and_admission_plugins_are_merged() -> None:
    own = {"name": "ImagePolicyWebhook", "configuration": {"imagePolicy": {}}}
    config = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration", "plugins": [own]}
    found = spec("hardened", audit={"policy": POLICY}, admission={"config": config})
    assert security.audit_policy(found) == POLICY
    plugins = security.admission_config(found)["plugins"]
    assert [plugin["name"] for plugin in plugins] == ["ImagePolicyWebhook", "PodSecurity", "EventRateLimit"]
    relaxed = {"name": "PodSecurity", "configuration": {}}
    found = spec("hardened", admission={"config": {**config, "plugins": [relaxed]}})
    assert security.admission_config(found)["plugins"][0] == relaxed
    assert "admission-control-config-file" not in api_flags(ClusterSpec())


@pytest.mark.parametrize(
    ("profile", "levels"), [("default", ("privileged", "baseline")), ("hardened", ("baseline", "restricted"))]
)
def test_only_the_hardened_profile_enforces_a_pod_security_level(
    profile: str, levels: tuple[str, str]
) -> None:
    [pod_security, *_] = security.admission_config(spec(profile))["plugins"]
    defaults = pod_security["configuration"]["defaults"]
    assert (defaults["enforce"], defaults["warn"]) == levels
    assert defaults["audit"] == defaults["warn"]


def test_protect_kernel_defaults_is_set_per_node_and_not_in_the_shared_configuration() -> None:
    """Machines that kubeadm joined also use the shared configuration, and may lack the sysctls."""
    shared = config.kubelet_config(spec("hardened"))
    node = NodeSettings("w-1", "192.0.2.21", "worker", protects_kernel_defaults=True)
    assert "protectKernelDefaults" not in shared
    assert config.node_config(node, shared)["protectKernelDefaults"] is True
    assert "protectKernelDefaults" not in config.node_config(node, {"protectKernelDefaults": False})
