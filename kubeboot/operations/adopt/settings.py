"""Reads the settings of a kubeadm cluster from its ConfigMaps as a kubeboot configuration."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kubeboot.base import errors, yaml_text
from kubeboot.base.quoting import arg
from kubeboot.components.kubelet import config as kubelet_config
from kubeboot.config import derived
from kubeboot.config.rules import all_rules, kubelet_and_proxy
from kubeboot.config.spec import ClusterSpec, Dns
from kubeboot.host.api import HostView
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.objects import cluster, configmaps
from kubeboot.kube.objects.cluster import ApiWithVersion, ClusterFacts
from kubeboot.kube.records.adoption_record import Adoption
from kubeboot.operations.adopt import network_addons
from kubeboot.operations.adopt.installers import cluster_configuration, cluster_dns
from kubeboot.operations.adopt.steps import adopted_machine, adopted_pods

_ZEROS: tuple[object, ...] = (None, False, 0, "", "0", "0s", {}, [])
_NOT_SETTINGS = ("apiVersion", "kind", "bindAddress", "healthzBindAddress", "clusterCIDR")
"""Fields of kube-proxy that kubeboot derives from the cluster's ranges."""
_CONDITIONAL_DEFAULTS = ("serverTLSBootstrap", "makeIPTablesUtilChains", "maxParallelImagePulls")
"""Kubelet fields whose default depends on other settings, so a value that was found counts as chosen."""
_PROXY_KUBECONFIG = "/var/lib/kube-proxy/kubeconfig.conf"


def read_facts(api: ApiWithVersion, authority: bytes, control_plane: HostView) -> ClusterFacts:
    """Return the cluster's facts in the form that `kube.cluster.read_facts` returns for a kubeboot cluster.

    Raises ConfigProblems for settings that kubeboot does not support.
    """
    spec = read_spec(api, control_plane)
    kubelet = yaml_text.dump(kubelet_config.kubelet_config(spec))
    return ClusterFacts(
        authority, spec, kubelet, cluster.control_planes(api), api.version(), changes=(Adoption(),)
    )


def read_spec(api: ApiView, control_plane: HostView | None = None) -> ClusterSpec:
    """Return the cluster's configuration without static pod settings, which come from the manifests."""
    spec = cluster_configuration.read_spec(api, control_plane)
    spec = spec.model_copy(update={"dns": Dns(managed=cluster_dns.difference(api, spec) is None)})
    pod_subnet = spec.networking.pod_subnet if "pod_subnet" in spec.networking.model_fields_set else ""
    is_adoptable = network_addons.flannel_difference(api, pod_subnet) is None
    networking = {"pod_network": "flannel" if is_adoptable else "none", "pod_subnet": pod_subnet}
    networking |= {"flannel_mode": network_addons.read_flannel_mode(api)} if is_adoptable else {}
    spec = spec.model_copy(update={"networking": spec.networking.model_copy(update=networking)})
    has_proxy = proxy_difference(api, spec) is None
    return adopted_pods.without_settings(spec).model_copy(
        update={
            "networking": spec.networking.model_copy(update={"kube_proxy": has_proxy}),
            "kubelet": _without_defaults(spec, read_shared_kubelet(api, spec)),
            "kube_proxy": _read_proxy(api, spec) if has_proxy else {},
            "network_policies": spec.network_policies.model_copy(update={"enforced": False}),
            "dns": network_addons.read_dns(api, spec) if spec.dns.managed else spec.dns,
        }
    )


def _read_text(api: ApiView, name: str, key: str) -> str:
    return str(((api.get("v1", "ConfigMap", name, KUBE_SYSTEM) or {}).get("data") or {}).get(key, ""))


def _read_document(api: ApiView, name: str, key: str) -> dict[str, Any]:
    try:
        return dict(yaml_text.load_untrusted(_read_text(api, name, key)) or {})
    except (ValueError, TypeError) as error:
        raise errors.ConfigInvalid(
            f"{key} in ConfigMap {KUBE_SYSTEM}/{name} is not a YAML document: {error}",
            hint=f"kubectl -n {KUBE_SYSTEM} edit configmap {arg(name)}",
            reason="KB_CLUSTER_CONFIG",
        ) from None


def read_shared_kubelet(api: ApiView, spec: ClusterSpec) -> dict[str, Any]:
    """Return the cluster's KubeletConfiguration without the fields that kubeboot does not allow there.

    Such a field is then found as a setting of each machine that has it.
    """
    fields = adopted_machine.without_derived(_read_document(api, configmaps.KUBELET, configmaps.KUBELET_KEY))
    refused = {name.partition(".")[0] for name in refused_kubelet_fields(fields, spec)}
    return {name: value for name, value in fields.items() if name not in refused}


def refused_kubelet_fields(fields: Mapping[str, Any], spec: ClusterSpec) -> dict[str, str]:
    """Return the fields that kubeboot manages and that have another value here, each with the reason."""
    return {
        name: why
        for name, (why, accepted) in kubelet_and_proxy.managed_kubelet_fields(spec).items()
        if derived.value_at(fields, name) not in (None, *accepted)
    }


def _without_defaults(spec: ClusterSpec, fields: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the kubelet fields that kubeboot would not set to the same value on every machine anyway."""
    defaults = kubelet_config.kubelet_config(spec)
    for name in _CONDITIONAL_DEFAULTS:
        defaults.pop(name, None)
    return {name: value for name, value in fields.items() if value not in (None, defaults.get(name))}


def proxy_difference(api: ApiView, spec: ClusterSpec) -> str | None:
    """Return why kube-proxy stays user-managed, or None if kubeboot takes it over."""
    if difference := network_addons.proxy_difference(api):
        return difference
    found = spec.model_copy(update={"kube_proxy": _read_proxy(api, spec)})
    if found.kube_proxy.get("mode") == "ipvs":
        return "kube-proxy runs in ipvs mode"
    return next((str(each) for each in all_rules.check(found) if each.path[:1] == ("kubeProxy",)), None)


def _read_proxy(api: ApiView, spec: ClusterSpec) -> Mapping[str, Any]:
    """Return kube-proxy's settings, including its mode, because changing that would interrupt Services.

    Like kubeadm's kube-proxy, it accepts NodePort connections on all addresses in iptables mode.
    """
    stored = _read_document(api, "kube-proxy", "config.conf")
    found = {name: value for name, value in _without_zeros(stored).items() if name not in _NOT_SETTINGS}
    if (pods := stored.get("clusterCIDR") or "") != spec.networking.pod_subnet and pods:
        found["clusterCIDR"] = pods
    mode = stored.get("mode") or "iptables"
    if mode != "iptables":
        return found
    on_loopback = derived.value_at(stored, "iptables.localhostNodePorts") is not False
    iptables = {**found.get("iptables", {}), "localhostNodePorts": on_loopback}
    return {"nodePortAddresses": [], **found, "mode": mode, "iptables": iptables}


def _without_zeros(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return kube-proxy's fields without the zero values that kubeadm writes for defaults."""
    inner = {
        name: _without_zeros(value) if isinstance(value, Mapping) else value for name, value in fields.items()
    }
    return {name: value for name, value in inner.items() if value not in (*_ZEROS, _PROXY_KUBECONFIG)}
