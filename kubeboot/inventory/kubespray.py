"""Translates kubespray's cluster variables to fields of the configuration.

The variables apply only when a cluster is created. Earlier versions ignored them, so an existing cluster may
have different values, and an unusable variable is not an error for such a cluster.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Mapping
from typing import Any

from kubeboot.config import cri, node_cidrs, syntax, versions
from kubeboot.inventory.ansible_values import is_template

Variables = Mapping[str, Any]

_RANGES = {"kube_pods_subnet": "networking.podSubnet", "kube_service_addresses": "networking.serviceSubnet"}
_RUNTIMES = {"containerd": "", "crio": cri.CRIO_ENDPOINT, "docker": cri.DOCKER_ENDPOINT}
_PREFIXES = {4: "kube_network_node_prefix", 6: "kube_network_node_prefix_ipv6"}
_SWITCHES = ("ipv4_stack", "ipv6_stack", "enable_dual_stack_networks")
_WITHOUT_PROXY = ("kube_proxy_remove", "cilium_kube_proxy_replacement")
_SANS = "supplementary_addresses_in_ssl_keys"
OF_MACHINE = frozenset(("container_manager", "cri_socket"))
OF_CLUSTER = frozenset((
    "kube_version", "kube_network_plugin", "kube_proxy_mode", "cluster_name", "dns_domain", _SANS, *_RANGES,
    *(f"{name}_ipv6" for name in _RANGES), *_PREFIXES.values(), *_SWITCHES, *_WITHOUT_PROXY,
))  # fmt: skip


@dataclasses.dataclass(frozen=True)
class Translated:
    """The value that a variable gives a field, or the `problem` that prevents the translation."""

    variable: str
    field: str
    value: Any = None
    problem: str = ""
    remark: str = ""
    """A note for the operator who creates the cluster."""


def translate(variables: Variables) -> tuple[Translated, ...]:
    """Translate a control plane's variables to fields. kubespray's own defaults do not apply."""
    given = {name: value for name, value in variables.items() if value not in (None, "", [])}
    return tuple(
        Translated(each.variable, each.field, problem="Ansible cannot evaluate it")
        if is_template(given.get(each.variable))
        else each
        for translator in (_names, _network, _ranges)
        for each in translator(given)
    )


def _names(given: Variables) -> Iterator[Translated]:
    if "kube_version" in given:
        yield Translated("kube_version", "kubernetesVersion", versions.normalize(str(given["kube_version"])))
    if name := next((name for name in ("dns_domain", "cluster_name") if name in given), None):
        yield Translated(name, "networking.dnsDomain", str(given[name]))
    if _SANS in given:
        names = given[_SANS]
        if not isinstance(names, list):  # INI has no lists
            names = [part.strip(" '\"") for part in str(names).strip("[]").split(",")]
        yield Translated(_SANS, "apiServer.certSANs", tuple(str(name) for name in names if name))


def _network(given: Variables) -> Iterator[Translated]:
    plugin = given.get("kube_network_plugin")
    if plugin == "flannel":
        yield Translated("kube_network_plugin", "networking.podNetwork", "flannel")
    elif plugin is not None:
        remark = (
            f"kubeboot does not install the pod network `{plugin}`, so Nodes are not Ready until you install"
            " it; see docs/pod-network.md"
        )
        yield Translated("kube_network_plugin", "networking.podNetwork", "none", remark=remark)
    switches = _WITHOUT_PROXY if plugin == "cilium" else _WITHOUT_PROXY[:1]
    mode = given.get("kube_proxy_mode")
    if name := next((n for n in switches if _is_true(given.get(n)) or is_template(given.get(n))), None):
        yield Translated(name, "networking.kubeProxy", value=False)
    elif mode == "ipvs":
        # Calico writes its rules with iptables by default, as ipvs mode does.
        used = "iptables" if plugin == "calico" else "nftables"
        remark = f"kubeboot does not support kube-proxy's ipvs mode, so kube-proxy runs in {used} mode"
        yield Translated("kube_proxy_mode", "kubeProxy.mode", used, remark=remark)
    elif mode is not None:
        yield Translated("kube_proxy_mode", "kubeProxy.mode", str(mode))


def _ranges(given: Variables) -> Iterator[Translated]:
    if switch := next((name for name in _SWITCHES if is_template(given.get(name))), None):
        yield from (Translated(switch, field) for field in _RANGES.values())
        return
    has_ipv6 = _is_true(given.get("ipv6_stack", given.get("enable_dual_stack_networks")))
    families = ([4, 6] if _is_true(given.get("ipv4_stack", True)) else [6]) if has_ipv6 else [4]
    for base, field in _RANGES.items():
        names = [base if family == 4 else f"{base}_ipv6" for family in families]
        if not (missing := [name for name in names if name not in given]):
            text = ",".join(str(given[name]) for name in names)
            yield Translated(names[0], field, syntax.normalize_ranges(text, lenient=True))
        elif has_ipv6:
            yield Translated(missing[0], field, problem="must be set for a cluster with IPv6")
    lengths = {family: str(given[_PREFIXES[family]]) for family in families if _PREFIXES[family] in given}
    if lengths.get(4) == "24":  # the default
        del lengths[4]
    if lengths:
        flags = tuple({"name": node_cidrs.FLAGS[family], "value": text} for family, text in lengths.items())
        yield Translated(_PREFIXES[min(lengths)], "controllerManager.extraArgs", flags)


def _is_true(value: object) -> bool:
    return str(value).lower() in ("true", "yes", "on", "1", "strict")


def cri_socket(variables: Variables) -> str:
    """Return the socket of a machine's external runtime, or "". Raise ValueError for invalid variables."""
    socket, manager = variables.get("cri_socket"), str(variables.get("container_manager") or "containerd")
    if socket and not is_template(socket):
        if not cri.is_endpoint(str(socket).strip()):
            raise ValueError("cri_socket is not the absolute path of a Unix socket")
        return cri.external_endpoint(str(socket).strip())
    if manager not in _RUNTIMES:
        raise ValueError(f"container_manager is not one of {', '.join(_RUNTIMES)}")
    return _RUNTIMES[manager]
