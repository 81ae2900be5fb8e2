"""What an operator can request, and how to see it on a machine without asking kubeboot."""

from __future__ import annotations

import dataclasses
import enum
import functools
import re
from collections.abc import Callable
from typing import Any

from kubeboot.components.cluster import cluster_description
from kubeboot.components.network import restricted_ports
from kubeboot.components.runtime import containerd
from tests.fakes.datacentre import trust
from tests.fakes.datacentre.api_server import ApiServer
from tests.fakes.datacentre.etcd import Etcd
from tests.fakes.datacentre.kubelet import Kubelet
from tests.fakes.datacentre.machine import Machine
from tests.fakes.datacentre.programs import Program
from tests.fakes.datacentre.store import Store

Reader = Callable[[Machine], list[Any]]
"""Returns the values that a machine shows. The list is empty if the fact does not concern it."""


class Home(enum.Enum):
    """Where a fact lives, which decides what a restore does to it."""

    DATA = "in etcd, so every restore reverts it"
    SETTINGS = "in etcd, and on the machines, which follow at the next `up`"
    FILES = "on the machines, so a backup reverts it, but a snapshot does not"


@dataclasses.dataclass(frozen=True)
class Protection:
    """The value of a fact that protects the cluster, and a word that the warning of its end must have."""

    value: bool
    keyword: str


@dataclasses.dataclass(frozen=True)
class Fact:
    name: str
    home: Home
    read: Reader = dataclasses.field(compare=False)
    initially: frozenset[object] = frozenset({False})
    protection: Protection | None = None
    is_unanimous: bool = False
    """The cluster breaks if a member is left with another value."""


def _in(kind: type[Program], read: Callable[[Any], object]) -> Reader:
    return lambda machine: [read(each) for each in machine.running(kind)]


def _on_nodes(read: Callable[[Kubelet], object]) -> Reader:
    return lambda machine: [read(each) for each in machine.running(Kubelet) if each.node]


def _in_data(read: Callable[[Store], object]) -> Reader:
    return _in(Etcd, lambda member: bool(read(member.store)))


# --- objects and access ---


def exists(resource: str, name: str, protection: Protection | None = None) -> Fact:
    read = _in_data(lambda store: store.get(resource, name))
    return Fact(f"{resource}/{name} exists", Home.DATA, read, protection=protection)


def token(id: str) -> Fact:
    return exists("secrets", f"kube-system/bootstrap-token-{id}", Protection(False, id))


def blocked(node: str) -> Fact:
    fact = exists("validatingadmissionpolicies", f"kubeboot-removed-{node}", Protection(True, node))
    return dataclasses.replace(fact, initially=frozenset({True, False}))


def access(person: str) -> Fact:
    def is_bound(store: Store) -> bool:
        bindings = (*store.list("clusterrolebindings"), *store.list("rolebindings"))
        return any(
            f":{person}:" in each["name"] for binding in bindings for each in binding.get("subjects", ())
        )

    return Fact(f"{person} has access", Home.DATA, _in_data(is_bound), protection=Protection(False, person))


def _enforces_baseline(store: Store) -> bool:
    labels = store.get("namespaces", "default")["metadata"].get("labels", {})
    return bool(labels.get("pod-security.kubernetes.io/enforce") == "baseline")


BASELINE_IN_DEFAULT = Fact("the namespace default enforces baseline", Home.DATA, _in_data(_enforces_baseline))
LOCAL_PATH = exists("storageclasses", "local-path")

# --- versions and keys ---


def minor(version: str) -> str:
    return version.removeprefix("v").rpartition(".")[0]


def _minors(machine: Machine) -> list[str]:
    return [minor(each.version) for kind in (ApiServer, Kubelet) for each in machine.running(kind)]


VERSION = Fact("the version", Home.FILES, _minors)
_KEY_FLAGS = {
    "ca": "client-ca-file",
    "etcd-ca": "etcd-cafile",
    "front-proxy-ca": "requestheader-client-ca-file",
    "sa": "service-account-key-file",
    "encryption": "encryption-provider-config",
}
KEYS = tuple(_KEY_FLAGS)


def current_key(subject: str, server: ApiServer) -> Fact | None:
    """Return the fact that machines trust the key which this server uses now, if it has one."""
    flag = _KEY_FLAGS[subject]
    if not (found := re.search(rb"-----BEGIN.*?-----END|secret: \S+", server.file(flag), re.DOTALL)):
        return None
    path, key = server.flags[flag], found[0]
    return Fact(
        f"the key `{subject}` of second {server.machine.centre.now:.0f} is trusted",
        Home.FILES,
        lambda machine: [key in machine.content(path)] if machine.content(path) else [],
        initially=frozenset({True, False}),
        is_unanimous=True,
    )


# --- settings ---


@dataclasses.dataclass(frozen=True)
class Setting:
    """A field of the Cluster file, with the value that makes its fact true and those that make it false."""

    fact: Fact
    on: object
    off: tuple[object, ...]

    def document(self, value: object) -> Any:
        return functools.reduce(lambda inner, key: {key: inner}, reversed(self.fact.name.split(".")), value)


def _setting(path: str, on: object, read: Reader, off: tuple[object, ...] = (None,), **more: Any) -> Setting:
    return Setting(Fact(path, Home.SETTINGS, read, **more), on, off)


def _tunnels(machine: Machine) -> list[bool]:
    kinds = (link.kind for link in machine.link_table.values())
    return [kind == "wireguard" for kind in kinds if kind in ("vxlan", "wireguard")]


def _raises_file_limit(machine: Machine) -> list[bool]:
    """An adopted machine keeps its own containerd until the next minor upgrade."""
    unit = machine.content(containerd.UNIT_FILE)
    return _on_nodes(lambda _: b"LimitNOFILE=65536" in unit)(machine) if b"by kubeboot" in unit else []


def _restricts_metrics(machine: Machine) -> list[bool]:
    script = machine.content(restricted_ports.SCRIPT)
    return [bool(re.search(rb"\{ (10249|9962)\b", script))] if _restricts_tcp_ports(machine) else []


def _restricts_tcp_ports(machine: Machine) -> bool:
    """An adopted cluster closes only VXLAN."""
    has_ports = re.search(rb"tcp_ports \{ \d", machine.content(restricted_ports.SCRIPT))
    return restricted_ports.TABLE in machine.nft and bool(has_ports)


ISSUER = "https://login.example.org"
ENCRYPTION = _setting(
    "networking.encryption",
    "wireguard",
    _tunnels,
    off=("none", None),
    protection=Protection(True, "networking.encryption"),
    is_unanimous=True,
)
RESTRICTED_PORTS = _setting(
    "networking.restrictPorts",
    True,
    _on_nodes(lambda kubelet: _restricts_tcp_ports(kubelet.machine)),
    off=(False,),
    initially=frozenset({True}),
    protection=Protection(True, "restrictPorts"),
)
OIDC = _setting(
    "oidc",
    [{"issuerURL": ISSUER, "audiences": ["kubernetes"]}],
    _in(ApiServer, lambda server: ISSUER.encode() in server.file("authentication-config")),
    protection=Protection(False, ISSUER),
)
ETCD_FLAG = _setting(
    "etcd.extraArgs",
    [{"name": "snapshot-count", "value": "5000"}],
    _in(Etcd, lambda member: member.flags.get("snapshot-count") == "5000"),
    off=(None, []),
)
DUAL_STACK = _setting(
    "networking",
    {"podSubnet": "10.244.0.0/16,fd00:244::/56", "serviceSubnet": "10.96.0.0/12,fd00:96::/112"},
    _on_nodes(lambda kubelet: ":" in kubelet.flags.get("node-ip", "")),
    off=(),
    is_unanimous=True,
)
GATEWAY = _setting(
    "addons.gateway.nodeAddresses", True, exists("services", "projectcontour/envoy-nodes").read, off=(False,)
)
STATIC_CPUS = _setting(
    "kubelet",
    {"cpuManagerPolicy": "static", "reservedSystemCPUs": "0"},
    _on_nodes(lambda kubelet: kubelet.config.get("cpuManagerPolicy") == "static"),
    off=({"cpuManagerPolicy": "none"},),
)
SETTINGS = (
    ENCRYPTION,
    RESTRICTED_PORTS,
    OIDC,
    ETCD_FLAG,
    DUAL_STACK,
    GATEWAY,
    STATIC_CPUS,
    _setting("kubelet.maxPods", 50, _on_nodes(lambda kubelet: kubelet.config.get("maxPods") == 50)),
    _setting(
        "pools.all",
        {"kubelet": {"podPidsLimit": 321}, "sysctls": {"vm.max_map_count": 262144}},
        _on_nodes(lambda kubelet: kubelet.config.get("podPidsLimit") == 321),
        off=(None, {"maxUnavailable": "100%"}),
    ),
    _setting(
        "pools.control-plane",
        {"kubelet": {"eventBurst": 77}, "labels": {"node-role.kubernetes.io/server": ""}},
        lambda machine: [
            each.config.get("eventBurst") == 77
            for each in machine.running(Kubelet)
            if machine.running(ApiServer) or "eventBurst" in each.config
        ],
    ),
    _setting(
        "apiServer.certSANs",
        ["api.example.org"],
        _in(ApiServer, lambda server: "api.example.org" in trust.names(server.file("tls-cert-file"))),
    ),
    _setting("compatibility", True, _raises_file_limit, off=(False,), initially=frozenset({True})),
    _setting(
        "networking.restrictMetrics", True, _restricts_metrics, off=(False,), initially=frozenset({True})
    ),
    _setting(
        "certificates.serviceAccountAlgorithm",
        "RSA-2048",
        _in(
            ApiServer,
            lambda server: b"Algorithm: RSA-2048" in server.machine.content(cluster_description.PATH),
        ),
        off=("ECDSA-P256",),
        initially=frozenset({True}),
    ),
    _setting(
        "profile",
        "hardened",
        _in(ApiServer, lambda server: "EventRateLimit" in server.flags.get("enable-admission-plugins", "")),
        off=("default",),
    ),
)


# --- Cilium ---

CILIUM_CONFIG = "kube-system/cilium-config"


def _in_cilium_config(key: str, value: str) -> Reader:
    return _in_data(
        lambda store: (store.get("configmaps", CILIUM_CONFIG) or {}).get("data", {}).get(key) == value
    )


_CILIUM_DEBUG = Setting(
    Fact("addons.cilium.values.debug.enabled", Home.DATA, _in_cilium_config("debug", "true")),
    True,
    (False, None),
)


class _WithLeases(Setting):
    def document(self, value: object) -> Any:
        document = super().document(value)
        document["addons"]["cilium"]["acceptedRights"] = ["write leases.coordination.k8s.io"]
        return document


_HAS_LEASES = _in_data(
    lambda store: "leases" in str((store.get("clusterroles", "cilium") or {}).get("rules"))
)
GATEWAY_CLASSES = "gatewayclasses.gateway.networking.k8s.io"


def _has_ciliums_gateway(store: Store) -> bool:
    """Without its definition, the GatewayClass is left out."""
    is_on = "enable-gateway-api" in (store.get("configmaps", CILIUM_CONFIG) or {}).get("data", {})
    is_served = store.get("customresourcedefinitions", GATEWAY_CLASSES) is not None
    return is_on and (not is_served or store.get("gatewayclasses", "cilium") is not None)


CILIUM_GATEWAY = Setting(
    Fact("addons.cilium.values.gatewayAPI.enabled", Home.DATA, _in_data(_has_ciliums_gateway)),
    True,
    (False, None),
)
CILIUM_VALUES = (
    CILIUM_GATEWAY,
    _CILIUM_DEBUG,
    _WithLeases(Fact("addons.cilium.values.l2announcements.enabled", Home.DATA, _HAS_LEASES), True, (False,)),
)
CILIUM_IS_HANDED_OVER = Fact("Cilium is handed over", Home.DATA, lambda _: [])
FOREIGN_MTU = Fact("another tool's change to Cilium lasts", Home.DATA, _in_cilium_config("mtu", "1400"))
NOT_WITH_CILIUM = (ENCRYPTION, DUAL_STACK, GATEWAY)


def requested_by(document: Any) -> dict[Fact, bool]:
    """Return the facts that the settings of a Cluster file ask for."""
    found = {}
    for setting in (*SETTINGS, *CILIUM_VALUES):
        value = functools.reduce(lambda part, key: part.get(key, {}), setting.fact.name.split("."), document)
        if value == setting.on or value in setting.off:
            found[setting.fact] = value == setting.on
    return found
