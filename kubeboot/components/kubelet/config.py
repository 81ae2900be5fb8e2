"""The kubelet's configuration: the shared KubeletConfiguration, this machine's drop-in, and its flags."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from typing import Any

from kubeboot.base.paths import MANIFEST_DIR, PKI_DIR
from kubeboot.components.network import coredns, kube_proxy
from kubeboot.config import component_schema, derived, pool_marks, security, syntax
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.pki import addresses

LOCAL_LB = ("kubeboot.io/local-lb", "static")
"""The label of nodes with their own haproxy; a DaemonSet runs it on the others."""

ADDRESS = "kubeboot.node-restriction.kubernetes.io/address"
"""The label with a worker's IPv4 address, the only one for which its kubelet gets serving certificates.

NodeRestriction keeps kubelets from changing labels with such a name.
"""
IPV6_ADDRESS = "kubeboot.node-restriction.kubernetes.io/ipv6-address"
"""The label with a worker's IPv6 address, written in full with `-`, because labels cannot have colons."""

SERVING_CERTIFICATE = f"{PKI_DIR}/kubelet-server"
"""The path, without suffix, of a control plane's kubelet serving certificate, which it issues itself."""

RESYNC = "10s"
"""A mirror pod that the API server could not accept is retried at a resync: by default a minute later."""

RESTART = "10s"
"""The longest delay before a crashed container restarts on a control plane. Without etcd's quorum API servers
crash repeatedly, and by default would be down for up to five more minutes once it is back."""

_KIND = {"apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration"}
_ZERO = "0s"
_DEFAULTED = (
    "cpuManagerReconcilePeriod",
    "evictionPressureTransitionPeriod",
    "fileCheckFrequency",
    "httpCheckFrequency",
    "imageMaximumGCAge",
    "imageMinimumGCAge",
    "nodeStatusReportFrequency",
    "nodeStatusUpdateFrequency",
    "runtimeRequestTimeout",
    "shutdownGracePeriod",
    "shutdownGracePeriodCriticalPods",
    "streamingConnectionIdleTimeout",
    "syncFrequency",
    "volumeStatsAggPeriod",
)
"""Durations that kubeadm writes as zero, so that the kubelet's defaults apply."""
_ALLOWED_NAMESPACES = ("kubelet.kubernetes.io", "node.kubernetes.io")
_ALLOWED_LABELS = frozenset(
    f"{namespace}/{name}"
    for namespace, names in {
        "kubernetes.io": ("hostname", "os", "arch"),
        "beta.kubernetes.io": ("os", "arch", "instance-type"),
        "topology.kubernetes.io": ("zone", "region"),
        "failure-domain.beta.kubernetes.io": ("zone", "region"),
    }.items()
    for name in names
)


def kubelet_config(spec: ClusterSpec) -> dict[str, Any]:
    """Return the KubeletConfiguration of all nodes: kubeadm's defaults with the user's changes."""
    return derived.kubelet_config(spec, _defaults(spec))


def with_pools(shared: Mapping[str, Any], spec: ClusterSpec, node: NodeSettings) -> dict[str, Any]:
    """Return the `shared` configuration with the settings of the machine's pools, and the defaults for them.

    The order of the fields does not depend on the section that sets them, because a change would restart it.
    """
    own = node.pools.kubelet
    machine = spec.model_copy(update={"kubelet": derived.kubelet_over(spec.kubelet, own)})
    before, after = kubelet_config(spec), kubelet_config(machine)
    kept = {name: value for name, value in shared.items() if name in after or name not in before}
    added = {name: value for name, value in _defaults(machine).items() if name not in before}
    merged = _in_order(derived.kubelet_over({**added, **kept}, own))
    return {**{name: merged[name] for name in _defaults(machine) if name in merged}, **merged}


def _in_order(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {name: _in_order(v) if isinstance(v, dict) else v for name, v in sorted(fields.items())}


def _defaults(spec: ClusterSpec) -> dict[str, Any]:
    fields = {
        **dict.fromkeys(_DEFAULTED, _ZERO),
        "authentication": {
            "anonymous": {"enabled": False},
            "webhook": {"cacheTTL": _ZERO, "enabled": True},
            "x509": {"clientCAFile": f"{PKI_DIR}/ca.crt"},
        },
        "authorization": {
            "mode": "Webhook",
            "webhook": {"cacheAuthorizedTTL": _ZERO, "cacheUnauthorizedTTL": _ZERO},
        },
        "cgroupDriver": "systemd",
        "clusterDNS": [coredns.service_address(spec)],
        "clusterDomain": spec.networking.dns_domain,
        "containerRuntimeEndpoint": "",
        "crashLoopBackOff": {},
        "healthzBindAddress": "127.0.0.1",
        "healthzPort": 10248,
        "logging": {
            "flushFrequency": 0,
            "options": {"json": {"infoBufferSize": "0"}, "text": {"infoBufferSize": "0"}},
            "verbosity": 0,
        },
        # If everything uses nftables, these iptables chains would be useless and remain after a reset.
        # Otherwise, Calico and kube-proxy use them to detect the iptables backend.
        "makeIPTablesUtilChains": not spec.networking.traits.uses_nftables
        or kube_proxy.mode(spec) == "iptables",
        # a registry that hangs must not block the pulls of all other pods
        **({} if spec.kubelet.get("serializeImagePulls") else {"maxParallelImagePulls": 3}),
        "memorySwap": {},
        "readOnlyPort": 0,
        "rotateCertificates": True,
        "serializeImagePulls": False,
        **({"serverTLSBootstrap": True} if _asks_for_certificate(spec) else {}),
        "staticPodPath": MANIFEST_DIR,
        **security.kubelet_fields(spec),
    }
    return {**_KIND, **dict(sorted(fields.items()))}


def _asks_for_certificate(spec: ClusterSpec) -> bool:
    """Return whether kubelets request serving certificates: they can, and the user provides none."""
    gates = {**spec.feature_gates, **derived.kubelet_gates(spec.kubelet)}
    return not spec.kubelet.get("tlsCertFile") and can_ask_for_certificate(spec, gates)


def can_ask_for_certificate(spec: ClusterSpec, gates: Mapping[str, object]) -> bool:
    """Return whether a kubelet with these feature gates starts with `serverTLSBootstrap`."""
    schema = component_schema.for_version(spec.kubernetes_version)
    return schema.is_on(derived.ASKS_FOR_CERTIFICATE, gates)


def node_config(
    node: NodeSettings, shared: Mapping[str, Any] | None = None, version: str = ""
) -> dict[str, Any]:
    """Return this machine's drop-in. It is merged over the `shared` configuration but does not override it.

    `version` is the kubelet's version, by default the newest one.
    """
    fields = shared or {}
    # not in the shared configuration: on other machines nobody sets the sysctls that it demands
    protects_kernel = node.protects_kernel_defaults and "protectKernelDefaults" not in fields
    taints = [
        {"key": key, **({"value": value} if value else {}), "effect": effect}
        for key, value, effect in node.all_taints
    ]
    return {
        **_KIND,
        "containerRuntimeEndpoint": node.runtime_endpoint,
        **({} if "resolvConf" in fields else {"resolvConf": node.resolv_conf}),
        **({"protectKernelDefaults": True} if protects_kernel else {}),
        **({} if node.cgroup_v2 or "failCgroupV1" in fields else {"failCgroupV1": False}),
        **(_restart_settings(fields, node, version) if node.role == "control_plane" else {}),
        **(_serving_settings(node) if fields.get("serverTLSBootstrap") else {}),
        **(_docker_settings(fields, version) if "docker" in node.cri_socket else {}),
        **({"registerWithTaints": taints} if taints else {}),
    }


def _docker_settings(shared: Mapping[str, Any], version: str) -> dict[str, Any]:
    """cri-dockerd's streaming URLs have no scheme, so `kubectl exec` fails while this gate is on."""
    name = "ExtendWebSocketsToKubelet"
    gate = component_schema.for_version(version).gates.get(name)
    if gate is None or gate.locked or name in derived.kubelet_gates(shared):
        return {}
    return {"featureGates": {name: False}}


def _serving_settings(node: NodeSettings) -> dict[str, Any]:
    """Return the settings for a kubelet that does not request its serving certificate from the cluster."""
    if node.role == "control_plane":
        files = {
            "tlsCertFile": f"{SERVING_CERTIFICATE}.crt",
            "tlsPrivateKeyFile": f"{SERVING_CERTIFICATE}.key",
        }
        return {"serverTLSBootstrap": False, **files}
    return {"serverTLSBootstrap": False} if node.signs_serving_certificate else {}


def _restart_settings(shared: Mapping[str, Any], node: NodeSettings, version: str) -> dict[str, Any]:
    """Return settings that restart control plane pods quickly, unless the shared configuration has them."""
    frequency = shared.get("syncFrequency") or _ZERO
    has_limit = shared.get("crashLoopBackOff") or not _caps_restarts(shared, node, version)
    return {
        **({"syncFrequency": RESYNC} if syntax.parse_go_duration(frequency) == 0 else {}),
        **({} if has_limit else {"crashLoopBackOff": {"maxContainerRestartPeriod": RESTART}}),
    }


def _caps_restarts(shared: Mapping[str, Any], node: NodeSettings, version: str) -> bool:
    """Return whether KubeletCrashLoopBackOffMax is enabled. Without it, the kubelet rejects the field."""
    gates = derived.kubelet_gates(shared, node.kubelet_arguments)
    return component_schema.for_version(version).is_on("KubeletCrashLoopBackOffMax", gates)


def flags_env(node: NodeSettings) -> str:
    """Return kubeadm-flags.env. It always sets the Node's name, which survives a change of hostname."""
    labels = ",".join(f"{key}={value}" for key, value in registered_labels(node))
    node_ip = ",".join(filter(None, (node.address, node.ipv6_address)))
    own = {"hostname-override": node.name, "node-ip": node_ip}
    own |= {"node-labels": labels} if labels else {}
    line = " ".join(f"--{name}={value}" for name, value in (*own.items(), *node.kubelet_arguments))
    return f'{pools_comment(node, of_taints=False)}KUBELET_KUBEADM_ARGS="{line}"\n'


def pools_comment(node: NodeSettings, *, of_taints: bool) -> str:
    """Return the comment without which a later run would take its pools' marks for the machine's own."""
    names = (name for name in (*node.marks.given, *node.marks.doubtful) if (":" in name) == of_taints)
    own = pool_marks.join(dict(node.labels), node.taints)
    return pool_marks.comment(names if of_taints else filter(may_register, names), own)


def registered_labels(node: NodeSettings) -> tuple[tuple[str, str], ...]:
    """Return the labels with which the kubelet registers its Node. The others are set through the API."""
    return (*load_balancer_labels(node), *(label for label in node.all_labels if may_register(label[0])))


def address_labels(node: NodeSettings) -> tuple[tuple[str, str], ...]:
    """Return the labels that hold the Node's addresses. They vouch for its name too."""
    refused = dict(node.refused_names)
    return tuple(
        (IPV6_ADDRESS, ipaddress.ip_address(address).exploded.replace(":", "-"))
        if ":" in address
        else (ADDRESS, address)
        for address in (node.address, node.ipv6_address)
        if address and address not in refused and node.name not in refused
    )


def recorded_addresses(labels: Mapping[str, str]) -> tuple[str, ...]:
    """Return the addresses in a Node's labels."""
    texts = (labels.get(name, "").replace("-", ":") for name in (ADDRESS, IPV6_ADDRESS))
    return tuple(str(ipaddress.ip_address(text)) for text in texts if addresses.is_ip(text))


def load_balancer_labels(node: NodeSettings) -> tuple[tuple[str, str], ...]:
    """Return the label for a node that runs its own haproxy, or nothing for other nodes."""
    return (LOCAL_LB,) if node.runs_haproxy else ()


def may_register(key: str) -> bool:
    """Return whether a kubelet may register its Node with this label. A forbidden one prevents its start."""
    namespace = key.partition("/")[0] if "/" in key else ""
    if not _is_in_domain(namespace, ("kubernetes.io", "k8s.io")):
        return True
    return key in _ALLOWED_LABELS or _is_in_domain(namespace, _ALLOWED_NAMESPACES)


def _is_in_domain(namespace: str, domains: tuple[str, ...]) -> bool:
    return any(namespace == domain or namespace.endswith(f".{domain}") for domain in domains)


_OWN_FLAGS = ("hostname-override", "node-ip", "node-labels")


def parse_flags(text: str) -> tuple[dict[str, str], list[tuple[str, str]]]:
    """Return kubeboot's own flags (which come first) and the user's from the kubelet's environment file.

    In a dual-stack cluster, `node-ip` is the Node's first address and `ipv6-node-ip` its second.
    """
    own_flags: dict[str, str] = {}
    words = text.partition('"')[2].rpartition('"')[0].split()
    for number, word in enumerate(words):
        name, _, value = word.removeprefix("--").partition("=")
        if name not in _OWN_FLAGS or name in own_flags:
            extra_flags = (word.removeprefix("--").partition("=") for word in words[number:])
            return own_flags, [(name, value) for name, _, value in extra_flags]
        own_flags[name] = value
        if name == "node-ip" and "," in value:
            own_flags[name], own_flags["ipv6-node-ip"] = value.split(",", 1)
    return own_flags, []


_RETIRED_FLAGS = ("container-runtime", "container-runtime-endpoint", "pod-infra-container-image")
"""Flags that kubeadm sets but that later kubelets reject or kubeboot sets in the configuration."""


def parse_kubeadm_flags(text: str) -> tuple[dict[str, str], list[tuple[str, str]]]:
    """Like `parse_flags`, but for a file written by kubeadm, whose flags are in any order."""
    words = text.partition('"')[2].rpartition('"')[0].split()
    flags = [word.removeprefix("--").partition("=")[::2] for word in words]
    own = {name: value for name, value in flags if name in _OWN_FLAGS}
    if "," in own.get("node-ip", ""):
        own["node-ip"], own["ipv6-node-ip"] = own["node-ip"].split(",", 1)
    return own, [flag for flag in flags if flag[0] not in (*_OWN_FLAGS, *_RETIRED_FLAGS)]
