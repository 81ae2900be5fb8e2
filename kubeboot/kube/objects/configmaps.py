"""The ConfigMaps that describe a cluster: those that kubeadm and its tools expect, and kubeboot's own."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from typing import Any

from kubeboot.base import yaml_text
from kubeboot.base.paths import PKI_DIR
from kubeboot.config import derived, own_address, versions
from kubeboot.config.spec import API_VERSION, Artifacts, ClusterSpec, Component
from kubeboot.kube.bootstrap.rbac import KUBE_PUBLIC, KUBE_SYSTEM
from kubeboot.kube.clients.api import FIELD_MANAGER, Api, Object
from kubeboot.kube.objects.environment import without_values
from kubeboot.pki import kubeconfig

KUBEADM = "kubeadm-config"
KUBELET = "kubelet-config"
KUBEBOOT = "kubeboot-config"
CLUSTER_INFO = "cluster-info"
FLEET = "kubeboot-fleet"

KUBEADM_KEY = "ClusterConfiguration"
KUBELET_KEY = "kubelet"
KUBEBOOT_KEY = "cluster.yaml"
POOLS_KEY = "pools.yaml"
"""In ConfigMap kubeboot-config. It is patched in, so that an earlier release neither reads nor removes it."""
CLUSTER_INFO_KEY = "kubeconfig"
SETTINGS_KEYS = {KUBEADM: KUBEADM_KEY, KUBEBOOT: KUBEBOOT_KEY}
"""Where the ConfigMaps store the cluster's settings."""

_HASH_ANNOTATION = "kubeadm.kubernetes.io/component-config.hash"
_STORED_ELSEWHERE: Mapping[str, Any] = {
    "cluster_id": True,
    "complete": True,
    "node": True,
    "pools": True,
    "ssh": True,
    "hosts": True,
    "hooks": True,
    "addons": True,
    "addon_templates": True,
    "artifacts": set(Artifacts.model_fields) - {"image_repository"},
}
"""Fields that are not stored here: per-machine settings, and addons, which have their own ConfigMaps."""
_EMPTY: tuple[object, ...] = ((), [], {}, None, "")
_KNOWS_P384, _KNOWS_HTTP_ENDPOINTS = 34, 35
"""The first minor versions in which kubeadm accepts ECDSA-P384 and `httpEndpoints` in its configuration."""


def kubeadm_config(spec: ClusterSpec, control_plane: str) -> Object:
    """Return ConfigMap kubeadm-config. It disables kube-proxy and CoreDNS, because kubeboot manages them."""
    data = {KUBEADM_KEY: yaml_text.dump(cluster_configuration(without_values(spec), control_plane))}
    return _config_map(KUBEADM, KUBE_SYSTEM, data)


def is_by_kubeadm(config: Object | None) -> bool:
    """Return whether kubeadm wrote kubeadm-config, judging by its field manager or an enabled addon."""
    managers = {each.get("manager") for each in (config or {}).get("metadata", {}).get("managedFields") or ()}
    if "kubeadm" in managers and FIELD_MANAGER not in managers:
        return True
    text = str(((config or {}).get("data") or {}).get(KUBEADM_KEY, ""))
    try:
        settings = yaml_text.load_untrusted(text) or {}
        return bool(text) and not all((settings.get(name) or {}).get("disabled") for name in ("dns", "proxy"))
    except (ValueError, AttributeError):
        return False


def cluster_configuration(spec: ClusterSpec, control_plane: str) -> dict[str, Any]:
    """Return kubeadm's v1beta4 ClusterConfiguration. `control_plane` is the endpoint as "host:port"."""
    certificates, api_server = spec.certificates, derived.api_server(spec)
    controller_manager = derived.controller_manager(spec)
    return {
        "apiServer": _without_empty({**_component(api_server), "certSANs": list(api_server.cert_sans)}),
        "apiVersion": "kubeadm.k8s.io/v1beta4",
        "caCertificateValidityPeriod": f"{certificates.ca_validity_days * 24}h0m0s",
        "certificateValidityPeriod": f"{certificates.validity_days * 24}h0m0s",
        "certificatesDir": PKI_DIR,
        "clusterName": spec.cluster_name,
        "controlPlaneEndpoint": control_plane,
        "controllerManager": _without_empty(_component(controller_manager, derived.CONTROLLER_MANAGER_FLAGS)),
        "dns": {"disabled": True},
        "encryptionAlgorithm": _algorithm(spec),
        "etcd": _etcd(spec),
        "imageRepository": spec.artifacts.image_repository,
        "kind": "ClusterConfiguration",
        "kubernetesVersion": spec.kubernetes_version,
        "networking": _without_empty(
            spec.networking.model_dump(by_alias=True, include={"pod_subnet", "service_subnet", "dns_domain"})
        ),
        "proxy": {"disabled": True},
        "scheduler": _without_empty(_component(derived.scheduler(spec))),
    }


def kubelet_config(config: Mapping[str, Any]) -> Object:
    """Return ConfigMap kubelet-config, with the annotation that shows kubeadm that no user has edited it."""
    data = {KUBELET_KEY: yaml_text.dump(config)}
    digest = hashlib.sha256(data[KUBELET_KEY].encode()).hexdigest()
    return _config_map(KUBELET, KUBE_SYSTEM, data, {_HASH_ANNOTATION: f"sha256:{digest}"})


def cluster_info(authority: bytes, control_plane: str) -> Object:
    """Return the public ConfigMap cluster-info with endpoint and CA, which kube-controller-manager signs."""
    config = kubeconfig.Kubeconfig(cluster="", server=f"https://{control_plane}", authority=authority)
    return _config_map(CLUSTER_INFO, KUBE_PUBLIC, {CLUSTER_INFO_KEY: kubeconfig.encode(config).decode()})


def kubeboot_config(spec: ClusterSpec, control_plane: str) -> Object:
    """Return ConfigMap kubeboot-config: the spec for joining machines, without local settings.

    Join tokens can read it. It lacks the values of variables, but a joining machine needs the patches.
    """
    return _config_map(
        KUBEBOOT,
        KUBE_SYSTEM,
        {KUBEBOOT_KEY: yaml_text.dump(cluster_document(without_values(spec), control_plane))},
    )


def annotate_settings(api: Api, annotations: Mapping[str, str]) -> None:
    """Patch annotations into ConfigMap kubeboot-config, where applying the settings does not remove them."""
    api.patch_merge(
        "v1", "ConfigMap", KUBEBOOT, {"metadata": {"annotations": dict(annotations)}}, KUBE_SYSTEM
    )


def cluster_document(spec: ClusterSpec, control_plane: str) -> dict[str, Any]:
    """Return the spec as a Cluster document that can be loaded again."""
    with_endpoint = spec.model_copy(update={"control_plane_endpoint": control_plane})
    fields = with_endpoint.model_dump(
        mode="json", by_alias=True, exclude=_STORED_ELSEWHERE, exclude_none=True
    )
    if spec.artifacts.versions:
        fields["artifacts"]["versions"] = dict(spec.artifacts.versions)
    if spec.artifacts.delivery == "auto":  # the other values depend on the workstation's bundle
        fields["artifacts"]["delivery"] = "auto"
    return {"apiVersion": API_VERSION, "kind": "Cluster", **fields}


def _component(component: Component, defaults: Iterable[tuple[str, str]] = ()) -> dict[str, Any]:
    """Return kubeadm's section, without the flags that differ between machines, which it cannot express."""
    configured = [a.model_dump() for a in component.extra_args if own_address.PLACEHOLDER not in a.value]
    configured_names = {argument["name"] for argument in configured}
    added = [{"name": name, "value": value} for name, value in defaults if name not in configured_names]
    return {
        "extraArgs": added + configured,
        "extraEnvs": [variable.model_dump() for variable in component.extra_envs],
        "extraVolumes": [
            _without_empty(mount.model_dump(by_alias=True)) for mount in component.extra_volumes
        ],
    }


def _algorithm(spec: ClusterSpec) -> str:
    """Return the algorithm for the keys that kubeadm creates itself."""
    algorithm = spec.certificates.algorithm
    is_unknown = algorithm == "ECDSA-P384" and versions.is_before(spec.kubernetes_version, _KNOWS_P384)
    return "ECDSA-P256" if is_unknown else algorithm


def _etcd(spec: ClusterSpec) -> dict[str, Any]:
    if spec.etcd.external is not None:
        lacks_field = versions.is_before(spec.kubernetes_version, _KNOWS_HTTP_ENDPOINTS)
        unknown = {"http_endpoints"} if lacks_field else set()
        fields = spec.etcd.external.model_dump(mode="json", by_alias=True, exclude=unknown)
        return {"external": _without_empty(fields)}
    return {"local": _without_empty(_local_etcd(spec))}


def _local_etcd(spec: ClusterSpec) -> dict[str, Any]:
    component = _component(derived.etcd(spec))
    return {
        "dataDir": spec.etcd.data_dir,
        "extraArgs": component["extraArgs"],
        "extraEnvs": component["extraEnvs"],
        "serverCertSANs": list(spec.etcd.server_cert_sans),
        "peerCertSANs": list(spec.etcd.peer_cert_sans),
    }


def _without_empty(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value not in _EMPTY}


def _config_map(
    name: str, namespace: str, data: Mapping[str, str], annotations: Mapping[str, str] | None = None
) -> Object:
    metadata = {"annotations": dict(annotations)} if annotations else {}
    return {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": name, "namespace": namespace, **metadata},
        "data": dict(data),
    }
