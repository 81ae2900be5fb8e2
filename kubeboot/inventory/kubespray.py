"""Translates kubespray's cluster variables to fields of the configuration.

The variables apply only when a cluster is created. An existing cluster may have different values,
and an unusable variable is not an error for such a cluster.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Iterator, Mapping
from typing import Any

from kubeboot.config import cri, node_cidrs, syntax, versions
from kubeboot.inventory import variable_types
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
    inputs: tuple[str, ...] = ()
    """All variables that the value is made of, if there can be several."""


def translate(variables: Variables) -> tuple[Translated, ...]:
    """Translate a control plane's variables to fields. kubespray's own defaults do not apply."""
    given = {name: value for name, value in variables.items() if value not in (None, "", [])}
    translated = (each for translator in (_names, _network, _ranges) for each in translator(given))
    return tuple(_checked(each, given) for each in translated)


def _checked(translated: Translated, given: Variables) -> Translated:
    """Replace the translation with a problem if a variable that it uses has no usable value."""
    for name in translated.inputs or (translated.variable,):
        if is_template(given.get(name)):
            return Translated(name, translated.field, problem="Ansible cannot evaluate it")
        try:
            if name == _SANS:
                for item in _items(given[name]):
                    variable_types.text(item, "an item")
            elif name in given:
                variable_types.text(given[name], "the value", allow_boolean=name in _WITHOUT_PROXY)
        except ValueError as error:
            return Translated(name, translated.field, problem=str(error))
    return translated


def _items(value: object) -> list[object]:
    """Return the items of a list that are not empty. INI files and templates may give a list as text."""
    with contextlib.suppress(ValueError):
        if isinstance(parsed := variable_types.structure(value), list | Mapping):
            value = parsed
    if isinstance(value, str):
        value = [word.strip(" '\"") for word in value.strip("[]").split(",")]
    return [item for item in (value if isinstance(value, list) else [value]) if item not in (None, "")]


def _names(given: Variables) -> Iterator[Translated]:
    if "kube_version" in given:
        yield Translated("kube_version", "kubernetesVersion", versions.normalize(str(given["kube_version"])))
    if name := next((name for name in ("dns_domain", "cluster_name") if name in given), None):
        yield Translated(name, "networking.dnsDomain", str(given[name]))
    if _SANS in given:
        yield Translated(_SANS, "apiServer.certSANs", tuple(map(str, _items(given[_SANS]))))


def _network(given: Variables) -> Iterator[Translated]:
    plugin = given.get("kube_network_plugin")
    if plugin == "flannel":
        yield Translated("kube_network_plugin", "networking.podNetwork", "flannel")
    elif plugin is not None:
        remark = (
            f"kubeboot does not install the pod network `{plugin}`, so Nodes are not Ready until you install"
            " it; see docs/pod-network.md"
        )
        if plugin == "cilium":
            remark = (
                "Nodes are not Ready until you install Cilium yourself; to let kubeboot install it, create"
                " the cluster with `networking.podNetwork: cilium`; see docs/cilium.md"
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
            yield Translated(
                names[0], field, syntax.normalize_ranges(text, lenient=True), inputs=tuple(names)
            )
        elif has_ipv6:
            yield Translated(missing[0], field, problem="must be set for a cluster with IPv6")
    lengths = {family: str(given[_PREFIXES[family]]) for family in families if _PREFIXES[family] in given}
    if lengths.get(4) == "24":  # the default
        del lengths[4]
    if lengths:
        flags = tuple({"name": node_cidrs.FLAGS[family], "value": text} for family, text in lengths.items())
        inputs = tuple(_PREFIXES[family] for family in lengths)
        yield Translated(inputs[0], "controllerManager.extraArgs", flags, inputs=inputs)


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
