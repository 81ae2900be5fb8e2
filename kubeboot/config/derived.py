"""Component flags, volumes and documents that are derived from the spec.

Every static pod flag that kubeadm does not set itself belongs here. Both the pods and the ConfigMap
kubeadm-config are built from this module, and `kubeadm upgrade` drops flags that the ConfigMap lacks.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from kubeboot.base.paths import KUBERNETES_DIR, PKI_DIR
from kubeboot.config import component_schema, etcd_flags, security
from kubeboot.config.spec import ApiServer, Argument, ClusterSpec, Component, Etcd, HostPathMount

AUDIT_POLICY = f"{KUBERNETES_DIR}/audit/policy.yaml"
ADMISSION_CONFIG = f"{KUBERNETES_DIR}/admission/config.yaml"
AUTHENTICATION_CONFIG = f"{KUBERNETES_DIR}/authentication/config.yaml"
ENCRYPTION_CONFIG = f"{PKI_DIR}/encryption.yaml"
"""The EncryptionConfiguration, which all control planes share, in a directory that API servers mount."""
AUDIT_STDOUT = "-"
"""The path of an audit log that goes to standard output."""
ETCD_GATES = {"InitialCorruptCheck": True}
"""The etcd feature gates that kubeadm sets."""
CONTROLLER_MANAGER_FLAGS = (("kube-api-qps", "100"), ("kube-api-burst", "300"))
"""Creating the controllers' ServiceAccounts takes about 110 requests. At the default of 20 per second, this
delays the pod network by five seconds. API Priority and Fairness protects the API server."""

Flags = tuple[tuple[str, str], ...]


def api_server(spec: ClusterSpec) -> ApiServer:
    """Return `apiServer` with the flags and volumes derived from other fields and the security profile."""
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
    """Return `controllerManager` with the flags for feature gates and the security profile."""
    return _with_flags(spec, spec.controller_manager)


def scheduler(spec: ClusterSpec) -> Component:
    """Return `scheduler` with the flags for feature gates and the security profile."""
    return _with_flags(spec, spec.scheduler)


def etcd(spec: ClusterSpec) -> Etcd:
    """Return `etcd` with etcd's own feature gates among its flags, all spelled for its version."""
    gates = spec.etcd.feature_gates
    own = (("feature-gates", format_gates({**ETCD_GATES, **gates})),) if gates else ()
    given = (*own, *((each.name, each.value) for each in spec.etcd.extra_args))
    flags = etcd_flags.spell(given, spec.kubernetes_version)
    arguments = tuple(Argument.model_construct(name=name, value=value) for name, value in flags)
    return spec.etcd.model_copy(update={"extra_args": arguments})


def format_gates(enabled: Mapping[str, bool]) -> str:
    """Return the value of `--feature-gates`."""
    return ",".join(f"{name}={str(is_on).lower()}" for name, is_on in sorted(enabled.items()))


def kubelet_config(spec: ClusterSpec, defaults: Mapping[str, Any]) -> dict[str, Any]:
    """Merge a KubeletConfiguration from the defaults, the shared feature gates and the user's fields."""
    return _merge_settings(spec, defaults, spec.kubelet)


_EVICTION_DEFAULTS = {
    "imagefs.available": "15%",
    "imagefs.inodesFree": "5%",
    "memory.available": "100Mi",
    "nodefs.available": "10%",
    "nodefs.inodesFree": "5%",
}
"""The kubelet's `evictionHard`. It drops all of these if its main file has one threshold."""


def kubelet_over(shared: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    """Add the kubelet settings of a machine's pools to the cluster's, key by key, as a drop-in would."""
    defaults = {"evictionHard": _EVICTION_DEFAULTS} if "evictionHard" in own else {}
    return deep_merge({**defaults, **shared}, own)


def kube_proxy_config(spec: ClusterSpec, defaults: Mapping[str, Any]) -> dict[str, Any]:
    """Merge a KubeProxyConfiguration from the defaults, the shared feature gates and the user's fields."""
    return _merge_settings(spec, defaults, spec.kube_proxy)


def _merge_settings(
    spec: ClusterSpec, defaults: Mapping[str, Any], section: Mapping[str, Any]
) -> dict[str, Any]:
    shared = {"featureGates": dict(sorted(spec.feature_gates.items()))} if spec.feature_gates else {}
    return deep_merge(deep_merge(defaults, shared), section)


def proxy_variables(spec: ClusterSpec, *own: str) -> Flags:
    """Return containerd's proxy variables, if there is a proxy. `own` are the machine's addresses."""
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
    """Yield the flag, volume and path of each additional configuration file."""
    if security.admission_config(spec):
        yield "admission-control-config-file", "admission-config", ADMISSION_CONFIG
    if security.authentication_config(spec):
        yield "authentication-config", "authentication-config", AUTHENTICATION_CONFIG


def encryption_flags(spec: ClusterSpec) -> Flags:
    """Return kube-apiserver's flags for encrypting Secrets in etcd."""
    return (("encryption-provider-config", ENCRYPTION_CONFIG),) if spec.api_server.encrypt_secrets else ()


ASKS_FOR_CERTIFICATE, READS_NEW_CERTIFICATE = (
    "RotateKubeletServerCertificate",
    "ReloadKubeletServerCertificateFile",
)
"""Without the first gate, a kubelet with `serverTLSBootstrap` does not start. Without the second, a control
plane's kubelet reads its renewed certificate only when it restarts."""


def kubelet_gates(settings: Mapping[str, Any], arguments: Iterable[tuple[str, str]] = ()) -> dict[str, bool]:
    """Return a kubelet's feature gates. Gates in its flags override gates in its configuration."""
    flags = ",".join(value for name, value in arguments if name == "feature-gates")
    items = (item.partition("=") for item in flags.split(",") if item)
    is_on = {name.strip(): value.strip().lower() in ("true", "t", "1") for name, _, value in items}
    configured = settings.get("featureGates")
    return {**(configured if isinstance(configured, dict) else {}), **is_on}


def missing_serving_gate(spec: ClusterSpec) -> str | None:
    """Return a disabled gate that kubelets need to keep a valid serving certificate, or None."""
    flags = ((each.name, each.value) for each in spec.node.kubelet_extra_args)
    gates = {**spec.feature_gates, **kubelet_gates(spec.kubelet, flags)}
    schema = component_schema.for_version(spec.kubernetes_version)
    needed = (ASKS_FOR_CERTIFICATE, READS_NEW_CERTIFICATE)
    return next((gate for gate in needed if not schema.is_on(gate, gates)), None)


def kubelets_are_signed(spec: ClusterSpec) -> bool:
    """Return whether every kubelet gets a serving certificate that is signed by the cluster CA.

    This is false if the user opts out, or if a cloud provider gives Nodes names that cannot be verified.
    """
    in_cloud = any(each.name == "cloud-provider" and each.value for each in spec.node.kubelet_extra_args)
    own = spec.kubelet.get("tlsCertFile") or spec.kubelet.get("serverTLSBootstrap") is False
    return not (own or in_cloud or missing_serving_gate(spec))


def _kubelet_verification_flags(spec: ClusterSpec) -> Flags:
    """Return the flag that verifies kubelets, only if all have signed certificates. Otherwise logs fail."""
    has_certificates = spec.kubelet.get("tlsCertFile") or not missing_serving_gate(spec)
    if not (spec.api_server.verify_kubelets and has_certificates):
        return ()
    flags = (("kubelet-certificate-authority", f"{PKI_DIR}/ca.crt"),)
    return security.without_configured(flags, spec.api_server)


def audit_directory(spec: ClusterSpec) -> str | None:
    """Return the directory of the audit log, or None if the log is not written to a file."""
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
    """Return the flags followed by the user's flags, which take precedence."""
    return (*(Argument(name=name, value=value) for name, value in flags), *component.extra_args)


# Merging and reading plain documents.


def deep_merge(lower: Mapping[str, Any], upper: Mapping[str, Any]) -> dict[str, Any]:
    """Merge two documents: `upper` wins, mappings are merged, lists are replaced."""
    merged = dict(lower)
    for key, value in upper.items():
        old = merged.get(key)
        merged[key] = deep_merge(old, value) if isinstance(old, dict) and isinstance(value, dict) else value
    return merged


def value_at(data: object, path: str | Iterable[str]) -> object:
    """Return the value at a dotted path or a sequence of names, or None if there is none."""
    for part in path.split(".") if isinstance(path, str) else path:
        data = data.get(part) if isinstance(data, Mapping) else None
    return data
