"""Rules for the sections `kubelet` and `kubeProxy`, which contain documents of these components."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from kubeboot.base.paths import MANIFEST_DIR, PKI_DIR
from kubeboot.config import component_schema, containerd, derived, node_cidrs, syntax, yaml_document
from kubeboot.config.problems import FieldPath, Problem
from kubeboot.config.rules import feature_gates, field_types, kube_proxy, kubelet
from kubeboot.config.rules.settings import ComponentSettings
from kubeboot.config.spec import ClusterSpec

_KUBELET_HEAD = {"apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration"}
_PROXY_HEAD = {"apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "kind": "KubeProxyConfiguration"}

Owned = Mapping[str, tuple[str, tuple[object, ...]]]
"""Fields that kubeboot sets: the reason, and the values that are accepted because they change nothing."""

PROXY_MODES = ("nftables", "iptables")
_SHARED = "these settings are shared by all machines"
_CGROUP_DRIVER = "kubeboot configures containerd and the kubelet for systemd"


def dns_address(spec: ClusterSpec) -> str | None:
    """Return the address of the cluster's DNS service, or None if the service subnet is invalid."""
    networks = syntax.parse_ranges(spec.networking.service_subnet)
    return str(networks[0][10]) if networks and networks[0].num_addresses > 10 else None


def managed_kubelet_fields(spec: ClusterSpec) -> Owned:
    """Return the fields of KubeletConfiguration that users cannot change."""
    cluster_dns = ("it is derived from networking.serviceSubnet", ([dns_address(spec)],))
    return {
        "staticPodPath": ("kubeboot uses /etc/kubernetes/manifests", (MANIFEST_DIR,)),
        "staticPodURL": ("kubeboot uses /etc/kubernetes/manifests", ("",)),
        "staticPodURLHeader": ("kubeboot uses /etc/kubernetes/manifests", ({},)),
        **({"clusterDNS": cluster_dns} if spec.dns.managed else {}),
        "clusterDomain": ("set networking.dnsDomain instead", (spec.networking.dns_domain,)),
        "cgroupDriver": (_CGROUP_DRIVER, ("systemd",)),
        "containerRuntimeEndpoint": (
            "kubeboot installs its own containerd",
            ("", *containerd.ENDPOINTS),
        ),
        "imageServiceEndpoint": ("kubeboot installs its own containerd", ("",)),
        "rotateCertificates": ("kubelet certificates are always rotated", (True,)),
        "registerWithTaints": (f"set node.taints instead: {_SHARED}", ([],)),
        "registerNode": ("without it the machine does not become a Node", (True,)),
        "providerID": (
            f"{_SHARED}; set it on each machine, in /var/lib/kubelet/config.yaml.d/50-local.conf",
            ("",),
        ),
        "podCIDR": ("it is for standalone kubelets", ("",)),
        "enableServer": ("logs, exec and port-forward need it", (True,)),
        "healthzPort": ("kubeboot checks the kubelet's health on this port", (10248,)),
        "port": ("it is 10250 on every machine", (10250, 0)),
        "authentication.x509.clientCAFile": (
            "the kubelet authenticates the API server with this CA", (f"{PKI_DIR}/ca.crt",),
        ),
    }  # fmt: skip


def managed_proxy_fields(spec: ClusterSpec) -> Owned:
    """Return the fields of KubeProxyConfiguration that users cannot change."""
    kubeconfig = "/var/lib/kube-proxy/kubeconfig.conf"
    sysctl = "kube-proxy lacks the privileges to set this; set the sysctl on the machines"
    health = "[::]:10256" if ":" in spec.networking.service_ranges[0] else "0.0.0.0:10256"
    pod_range = ("set networking.podSubnet instead", (spec.networking.pod_subnet,))
    conntrack = component_schema.for_version(spec.kubernetes_version).types["KubeProxyConntrackConfiguration"]
    return {
        "mode": ("kube-proxy runs in nftables or iptables mode, without privileges", PROXY_MODES),
        **({"clusterCIDR": pod_range} if spec.networking.traits.uses_node_ranges else {}),
        "clientConnection.kubeconfig": ("kube-proxy uses its own ServiceAccount", (kubeconfig,)),
        "hostnameOverride": (f"{_SHARED}, and kube-proxy knows the name of its Node", ("",)),
        **{f"conntrack.{field}": (sysctl, ("0s", 0)) for field in sorted(conntrack)},
        "healthzBindAddress": ("kube-proxy's probes use this port", (health,)),
        "windowsRunAsService": ("the machines run Linux", (False,)),
    }


def check_kubelet(spec: ClusterSpec) -> Iterator[Problem]:
    """Yield the problems of the section `kubelet`."""
    owned = managed_kubelet_fields(spec)
    yield from _check_section(spec, "kubelet", spec.kubelet, _KUBELET_HEAD, owned, kubelet.problems)


def check_kubelet_fields(
    spec: ClusterSpec, given: Mapping[str, Any], *, of_one_machine: bool
) -> Iterator[Problem]:
    """Yield those problems of a part of the kubelet's settings that no other part can resolve."""
    owned = {
        **managed_kubelet_fields(spec),
        "registerWithTaints": ("set `taints` instead", ([],)),
        "providerID": ("it differs between machines, so set it for each host", ("",)),
    }
    if of_one_machine:
        del owned["providerID"]
    return _check_section(spec, "kubelet", given, _KUBELET_HEAD, owned, lambda *_: iter(()))


def _verification(spec: ClusterSpec) -> Iterator[Problem]:
    if spec.api_server.verify_kubelets and spec.kubelet.get("serverTLSBootstrap") is False:
        yield Problem(
            ("apiServer", "verifyKubelets"),
            "the API server would reject all kubelets, because kubelet.serverTLSBootstrap: false makes them "
            "use self-signed certificates",
            "also set apiServer.verifyKubelets to false, or remove kubelet.serverTLSBootstrap",
        )
    gate = derived.missing_serving_gate(spec)
    if spec.api_server.verify_kubelets and gate and not spec.kubelet.get("tlsCertFile"):
        yield Problem(
            ("apiServer", "verifyKubelets"),
            f"the feature gate {gate} is disabled, so kubelets cannot keep their serving certificates valid",
            f"remove apiServer.verifyKubelets, or enable {gate}",
        )


def _kube_proxy(spec: ClusterSpec) -> Iterator[Problem]:
    owned = managed_proxy_fields(spec)
    yield from _check_section(spec, "kubeProxy", spec.kube_proxy, _PROXY_HEAD, owned, kube_proxy.problems)


def _check_section(
    spec: ClusterSpec,
    section: str,
    given: Mapping[str, Any],
    head: Mapping[str, str],
    owned: Owned,
    rules: Callable[[ComponentSettings, set[str]], Iterator[Problem]],
) -> Iterator[Problem]:
    """Check types and the fields that kubeboot sets, and then the component's own rules."""
    schema, kind = component_schema.for_version(spec.kubernetes_version), head["kind"]
    fields = {name: value for name, value in given.items() if name not in head}
    problems = [
        *find_unusable_values((section,), given),
        *field_types.check_type((section,), kind, fields, schema),
    ]
    problems += [
        Problem((section, name), f"must be {value}", "or remove it")
        for name, value in head.items()
        if given.get(name, value) != value
    ]
    problems += [
        Problem((section, *field.split(".")), f"cannot be changed: {why}", "remove the line")
        for field, (why, accepted) in owned.items()
        if (value := derived.value_at(given, field)) is not None and value not in accepted
    ]
    yield from problems
    gates = feature_gates.effective_gates(spec, given.get("featureGates"))
    settings = ComponentSettings(section, fields, schema.defaults[kind], gates, schema)
    yield from rules(settings, {str(problem.path[1]) for problem in problems if len(problem.path) > 1})


def find_unusable_values(path: FieldPath, value: object, *, only_dates: bool = False) -> Iterator[Problem]:
    """Report values that no field can have: empty values, and values that YAML reads as dates."""
    if only_dates and value != yaml_document.DATE and not isinstance(value, dict | list):
        return
    if value is None:
        yield Problem(path, "must have a value, but is empty", "set a value, or remove the line")
    elif isinstance(value, yaml_document.Misread) and value is not yaml_document.UNREADABLE:
        yield Problem(path, f"is {value.kind} in YAML", "quote it")
    items = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for key, inner in items:
        yield from find_unusable_values((*path, key), inner, only_dates=only_dates)


def _max_pods(spec: ClusterSpec) -> Iterator[Problem]:
    """Three addresses of a node's range are not for pods: the first, the bridge's, and the last."""
    max_pods = spec.kubelet.get("maxPods")
    for pods in syntax.parse_ranges(spec.networking.pod_subnet):
        length = node_cidrs.node_prefix_length(spec, pods.version)
        addresses = 2 ** (pods.max_prefixlen - length) - 3 if length else math.inf
        if isinstance(max_pods, int) and max_pods > addresses:
            message = f"a node's /{length} has only {addresses} addresses for pods, but maxPods is {max_pods}"
            fix = "use a lower value, or a shorter node-cidr-mask-size in controllerManager.extraArgs"
            yield Problem(("kubelet", "maxPods"), message, fix)


KUBELET_RULES = (check_kubelet, _max_pods)
KUBELET_AND_PROXY_RULES: tuple[Callable[[ClusterSpec], Iterable[Problem]], ...] = (
    check_kubelet,
    _kube_proxy,
    _max_pods,
    _verification,
    *feature_gates.GATE_RULES,
)
