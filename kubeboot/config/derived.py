"""Component flags, volumes and documents that follow from the spec.

Every flag of a static pod that kubeadm does not set itself belongs here: both the pods and ConfigMap
kubeadm-config are made from this module, and `kubeadm upgrade` drops what the ConfigMap does not have.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from kubeboot.config import component_schema, etcd_flags, security
from kubeboot.config.spec import ApiServer, Argument, ClusterSpec, Component, Etcd, HostPathMount

AUDIT_POLICY = "/etc/kubernetes/audit/policy.yaml"
ADMISSION_CONFIG = "/etc/kubernetes/admission/config.yaml"
AUTHENTICATION_CONFIG = "/etc/kubernetes/authentication/config.yaml"
ENCRYPTION_CONFIG = "/etc/kubernetes/pki/encryption.yaml"
"""The EncryptionConfiguration, which all control planes share, in a directory that API servers mount."""
AUDIT_STDOUT = "-"
"""The path of an audit log that goes to standard output."""
ETCD_GATES = {"InitialCorruptCheck": True}
"""As kubeadm sets them."""
CONTROLLER_MANAGER_FLAGS = (("kube-api-qps", "100"), ("kube-api-burst", "300"))
"""Its controllers' accounts take some 110 requests. At the default of 20 a second the first pod network waits
five seconds for them. API Priority and Fairness protects the API server."""

Flags = tuple[tuple[str, str], ...]


def api_server(spec: ClusterSpec) -> ApiServer:
    """`apiServer` with the flags and volumes that follow from other fields and the security profile."""
    section = spec.api_server
    files = (*_audit_flags(spec), *_config_flags(spec), *encryption_flags(spec))
    flags = (
        *_gate_flags(spec, section),
        *files,
        *security.api_server_flags(spec),
        *_kubelet_verification_flags(spec),
    )
    extra_args = _prepend(flags, section)
    volumes = (*_audit_volumes(spec), *_config_volumes(spec), *section.extra_volumes)
    return section.model_copy(update={"extra_args": extra_args, "extra_volumes": volumes})


def controller_manager(spec: ClusterSpec) -> Component:
    """`controllerManager` with the flags of feature gates and the security profile."""
    return _with_flags(spec, spec.controller_manager)


def scheduler(spec: ClusterSpec) -> Component:
    """`scheduler` with the flags of feature gates and the security profile."""
    return _with_flags(spec, spec.scheduler)


def etcd(spec: ClusterSpec) -> Etcd:
    """`etcd` with its own feature gates, not Kubernetes', among its flags, all as its version calls them."""
    gates = spec.etcd.feature_gates
    own = (("feature-gates", format_gates({**ETCD_GATES, **gates})),) if gates else ()
    given = (*own, *((each.name, each.value) for each in spec.etcd.extra_args))
    flags = etcd_flags.spell(given, spec.kubernetes_version)
    arguments = tuple(Argument.model_construct(name=name, value=value) for name, value in flags)
    return spec.etcd.model_copy(update={"extra_args": arguments})


def format_gates(enabled: Mapping[str, bool]) -> str:
    """The value of `--feature-gates`."""
    return ",".join(f"{name}={str(is_on).lower()}" for name, is_on in sorted(enabled.items()))


def kubelet_config(spec: ClusterSpec, defaults: Mapping[str, Any]) -> dict[str, Any]:
    """KubeletConfiguration: kubeboot's defaults, the shared feature gates, the user's fields."""
    return _merge_settings(spec, defaults, spec.kubelet)


def kube_proxy_config(spec: ClusterSpec, defaults: Mapping[str, Any]) -> dict[str, Any]:
    """KubeProxyConfiguration: kubeboot's defaults, the shared feature gates, the user's fields."""
    return _merge_settings(spec, defaults, spec.kube_proxy)


def _merge_settings(
    spec: ClusterSpec, defaults: Mapping[str, Any], section: Mapping[str, Any]
) -> dict[str, Any]:
    shared = {"featureGates": dict(sorted(spec.feature_gates.items()))} if spec.feature_gates else {}
    return deep_merge(deep_merge(defaults, shared), section)


def proxy_variables(spec: ClusterSpec, *own: str) -> Flags:
    """containerd's proxy variables, if there is a proxy. `own` are the machine's addresses."""
    containerd, networking = spec.containerd, spec.networking
    variables = (("HTTP_PROXY", containerd.http_proxy), ("HTTPS_PROXY", containerd.https_proxy))
    proxies = tuple((name, url) for name, url in variables if url)
    subnets = filter(None, (networking.pod_subnet, networking.service_subnet))
    addresses = ("localhost", "127.0.0.1", *own, *subnets)
    domains = (".svc", f".{networking.dns_domain}")
    no_proxy = ",".join(dict.fromkeys((*addresses, *domains, *containerd.no_proxy)))
    return (*proxies, ("NO_PROXY", no_proxy)) if proxies else ()


def _audit_flags(spec: ClusterSpec) -> Flags:
    log = spec.audit.log
    if not security.audit_policy(spec):
        return ()
    rotation = (
        ("audit-log-maxage", str(log.max_age_days)),
        ("audit-log-maxbackup", str(log.max_backups)),
        ("audit-log-maxsize", str(log.max_size_megabytes)),
    )
    flags = (
        ("audit-policy-file", AUDIT_POLICY),
        ("audit-log-path", log.path),
        ("audit-log-format", log.format),
        *(rotation if log.path != AUDIT_STDOUT else ()),
    )
    return security.without_configured(flags, spec.api_server)


def _config_flags(spec: ClusterSpec) -> Flags:
    return tuple((flag, path) for flag, _, path in _config_files(spec))


def _config_files(spec: ClusterSpec) -> Iterator[tuple[str, str, str]]:
    """Flag, volume and path of each further configuration file."""
    if security.admission_config(spec):
        yield "admission-control-config-file", "admission-config", ADMISSION_CONFIG
    if security.authentication_config(spec):
        yield "authentication-config", "authentication-config", AUTHENTICATION_CONFIG


def encryption_flags(spec: ClusterSpec) -> Flags:
    """kube-apiserver's flags for encrypting Secrets in etcd."""
    return (("encryption-provider-config", ENCRYPTION_CONFIG),) if spec.api_server.encrypt_secrets else ()


ASKS_FOR_CERTIFICATE, READS_NEW_CERTIFICATE = (
    "RotateKubeletServerCertificate",
    "ReloadKubeletServerCertificateFile",
)
"""Without the first gate a kubelet with `serverTLSBootstrap` does not start. Without the second that of a
control plane reads its renewed certificate only when it starts."""


def kubelet_gates(settings: Mapping[str, Any], arguments: Iterable[tuple[str, str]] = ()) -> dict[str, bool]:
    """The feature gates that a kubelet is given: those of its flags over those of its configuration."""
    flags = ",".join(value for name, value in arguments if name == "feature-gates")
    items = (item.partition("=") for item in flags.split(",") if item)
    is_on = {name.strip(): value.strip().lower() in ("true", "t", "1") for name, _, value in items}
    configured = settings.get("featureGates")
    return {**(configured if isinstance(configured, dict) else {}), **is_on}


def missing_serving_gate(spec: ClusterSpec) -> str | None:
    """The gate that is off, and without which not every kubelet keeps a valid certificate of the cluster."""
    flags = ((each.name, each.value) for each in spec.node.kubelet_extra_args)
    gates = {**spec.feature_gates, **kubelet_gates(spec.kubelet, flags)}
    schema = component_schema.for_version(spec.kubernetes_version)
    needed = (ASKS_FOR_CERTIFICATE, READS_NEW_CERTIFICATE)
    return next((gate for gate in needed if not schema.is_on(gate, gates)), None)


def kubelets_are_signed(spec: ClusterSpec) -> bool:
    """Whether every kubelet gets a serving certificate of the cluster.

    Not where the user says otherwise, or a cloud gives Nodes names that the cluster has on no record.
    """
    in_cloud = any(each.name == "cloud-provider" and each.value for each in spec.node.kubelet_extra_args)
    own = spec.kubelet.get("tlsCertFile") or spec.kubelet.get("serverTLSBootstrap") is False
    return not (own or in_cloud or missing_serving_gate(spec))


def _kubelet_verification_flags(spec: ClusterSpec) -> Flags:
    """Only once every kubelet has a certificate of the cluster: it would get no logs from others."""
    has_certificates = spec.kubelet.get("tlsCertFile") or not missing_serving_gate(spec)
    if not (spec.api_server.verify_kubelets and has_certificates):
        return ()
    flags = (("kubelet-certificate-authority", "/etc/kubernetes/pki/ca.crt"),)
    return security.without_configured(flags, spec.api_server)


def audit_directory(spec: ClusterSpec) -> str | None:
    """The directory of the audit log; None if it has no file."""
    path = spec.audit.log.path
    return path.rpartition("/")[0] if security.audit_policy(spec) and path != AUDIT_STDOUT else None


def _audit_volumes(spec: ClusterSpec) -> tuple[HostPathMount, ...]:
    directory = audit_directory(spec)
    log = _mount("audit-log", directory, "DirectoryOrCreate", read_only=False) if directory else None
    policy = _mount("audit-policy", AUDIT_POLICY, "File") if security.audit_policy(spec) else None
    return tuple(volume for volume in (policy, log) if volume is not None)


def _config_volumes(spec: ClusterSpec) -> tuple[HostPathMount, ...]:
    return tuple(_mount(volume, path, "File") for _, volume, path in _config_files(spec))


def _mount(name: str, path: str, kind: str, *, read_only: bool = True) -> HostPathMount:
    return HostPathMount(name=name, host_path=path, mount_path=path, read_only=read_only, path_type=kind)


def _gate_flags(spec: ClusterSpec, component: Component) -> Flags:
    enabled = {**spec.feature_gates, **component.feature_gates}
    return (("feature-gates", format_gates(enabled)),) if enabled else ()


def _with_flags(spec: ClusterSpec, component: Component) -> Component:
    flags = (*_gate_flags(spec, component), *security.component_flags(spec, component))
    return component.model_copy(update={"extra_args": _prepend(flags, component)})


def _prepend(flags: Flags, component: Component) -> tuple[Argument, ...]:
    """The flags, and behind them the user's, which win."""
    return (*(Argument(name=name, value=value) for name, value in flags), *component.extra_args)


# Merging and reading plain documents.


def deep_merge(lower: Mapping[str, Any], upper: Mapping[str, Any]) -> dict[str, Any]:
    """Merge two documents: `upper` wins, mappings are merged, lists are replaced."""
    merged = dict(lower)
    for key, value in upper.items():
        old = merged.get(key)
        merged[key] = deep_merge(old, value) if isinstance(old, dict) and isinstance(value, dict) else value
    return merged


def value_at(data: object, path: str) -> object:
    """The value at a dotted path; None if there is none."""
    for part in path.split("."):
        data = data.get(part) if isinstance(data, dict) else None
    return data
