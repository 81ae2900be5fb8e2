"""Recognizes variables that ask for nothing: disabled features, and the values in kubespray's sample."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from kubeboot.inventory.ansible_values import is_template
from kubeboot.inventory.kubespray import Variables

_SAMPLE: Mapping[str, object] = {
    "bin_dir": "/usr/local/bin",
    "calico_cni_name": "k8s-pod-network",
    "calico_pool_blocksize": 26,
    "credentials_dir": "{{ inventory_dir }}/credentials",
    "default_kubelet_config_dir": "{{ kube_config_dir }}/dynamic_kubelet_dir",
    "dns_mode": "coredns",
    "docker_bin_dir": "/usr/bin",
    "docker_daemon_graph": "/var/lib/docker",
    "docker_log_opts": "--log-opt max-size=50m --log-opt max-file=5",
    "docker_rpm_keepcache": 1,
    "enable_nodelocaldns": True,
    "etcd_data_dir": "/var/lib/etcd",
    "etcd_deployment_type": "host",
    "event_ttl_duration": "1h0m0s",
    "k8s_image_pull_policy": "IfNotPresent",
    "kube_api_anonymous_auth": True,
    "kube_apiserver_port": 6443,
    "kube_cert_dir": "{{ kube_config_dir }}/ssl",
    "kube_cert_group": "kube-cert",
    "kube_config_dir": "/etc/kubernetes",
    "kube_log_level": 2,
    "kube_manifest_dir": "{{ kube_config_dir }}/manifests",
    "kube_owner": "kube",
    "kube_script_dir": "{{ bin_dir }}/kubernetes-scripts",
    "kube_token_dir": "{{ kube_config_dir }}/tokens",
    "kubeadm_patches_dir": "{{ kube_config_dir }}/patches",
    "loadbalancer_apiserver_healthcheck_port": 8081,
    "loadbalancer_apiserver_port": 6443,
    "local_release_dir": "/tmp/releases",  # noqa: S108 - only compared
    "ndots": 2,
    "nodelocaldns_health_port": 9254,
    "nodelocaldns_ip": "169.254.25.10",
    "nodelocaldns_second_health_port": 9256,
    "nodelocaldns_secondary_skew_seconds": 5,
    "resolvconf_mode": "host_resolvconf",
    "retry_stagger": 5,
}
_COMPUTED: Mapping[str, str] = {
    **dict.fromkeys(("kube_apiserver_ip", "skydns_server", "skydns_server_secondary"), "kube_service_"),
    "kube_proxy_nodeport_addresses": "kube_proxy_nodeport_addresses_cidr",
    "kubeadm_certificate_key": "credentials_dir",
}
"""Templates in the sample whose text varies between versions, and the variables that they refer to."""
_OFF_BY_DEFAULT = frozenset((
    "allow_unsupported_distribution_setup", "auto_renew_certificates", "cilium_l2announcements",
    "deploy_netchecker", "docker_container_storage_setup", "docker_dns_servers_strict",
    "dynamic_kubelet_configuration", "kube_encrypt_secret_data", "kube_network_plugin_multus",
    "kube_oidc_auth", "kube_proxy_strict_arp", "kube_token_auth", "kube_webhook_authorization",
    "kube_webhook_token_auth", "kube_webhook_token_auth_url_skip_tls_verify", "kubeconfig_localhost",
    "kubectl_localhost", "kubernetes_audit", "no_proxy_exclude_workers", "nodelocaldns_bind_metrics_host_ip",
    "ntp_manage_config", "remove_anonymous_access", "unsafe_show_logs", "volume_cross_zone_attachment",
))  # fmt: skip
"""Switches that `_SWITCH` does not match. Any other `false` may turn off a default, and is reported."""
_SWITCH = re.compile(r"(?!rbac_)(\w+)_enabled|enable_(\w+)")
"""`rbac_enabled: false` is reported, because kubeboot enables RBAC."""
_PREFIXES = {"kube_oidc_auth": "kube_oidc_", "kubernetes_audit": "audit_"}
"""The prefixes of the settings that are not named after their switch."""
_ALTERNATIVES: Mapping[str, Mapping[str, tuple[str, ...]]] = {
    "kube_network_plugin": {
        **{name: (f"{name}_",) for name in ("calico", "cilium", "custom_cni", "flannel", "weave")},
        "kube-ovn": ("kube_ovn_",),
        "kube-router": ("kube_router_",),
        "macvlan": ("macvlan_", "enable_nat_default_gateway"),
    },
    "container_manager": {"docker": ("docker_",), "crio": ("crio_",)},
}
"""The prefixes of the settings that apply only if a variable has a certain value."""
_UNRELATED = frozenset(("docker_image_repo", "registry_host"))
"""These variables name mirrors, and do not belong to the feature with their prefix."""


def customized(variables: Variables) -> Iterator[str]:
    """Yield the names of a host's variables that differ from the sample, except for disabled features."""
    disabled = tuple(_disabled_prefixes(variables))
    for name, value in variables.items():
        if (name in _UNRELATED or not name.startswith(disabled)) and not _is_default(name, value):
            yield name


def _disabled_prefixes(variables: Variables) -> Iterator[str]:
    for name, value in variables.items():
        if _is_false(value) and (prefix := _prefix(name)):
            yield prefix
    for name, choices in _ALTERNATIVES.items():
        if (chosen := variables.get(name)) and not is_template(chosen):
            yield from (prefix for choice, own in choices.items() if choice != chosen for prefix in own)


def _prefix(name: str) -> str:
    """Return the prefix of the settings that this variable enables, or "" if it is not a switch."""
    if switch := _SWITCH.fullmatch(name):
        return f"{switch[1] or switch[2]}_"
    return _PREFIXES.get(name, f"{name}_") if name in _OFF_BY_DEFAULT else ""


def _is_default(name: str, value: object) -> bool:
    if _is_false(value):
        return bool(_prefix(name))
    if name in _SAMPLE:
        return str(value).lower() == str(_SAMPLE[name]).lower()  # an INI file may have `true` as text
    if name in _COMPUTED and is_template(value):
        return _COMPUTED[name] in str(value)
    return value in (None, "", [], {}) or (isinstance(value, Mapping) and _is_false(value.get("enabled")))


def _is_false(value: object) -> bool:
    return value is False or (isinstance(value, str) and value.lower() in ("false", "no", "off"))
