"""Rules for the section `node`: name, address, labels, taints and the CRI socket."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from kubeboot.config import cri, node_cidrs, syntax
from kubeboot.config.problems import FieldPath, Problem
from kubeboot.config.spec import ClusterSpec, Taint

KUBELET_LABELS = frozenset(
    {
        "kubernetes.io/arch",
        "kubernetes.io/hostname",
        "kubernetes.io/os",
        "node.kubernetes.io/instance-type",
        "topology.kubernetes.io/region",
        "topology.kubernetes.io/zone",
    }
)
"""The Kubernetes labels that a kubelet may set. NodeRestriction rejects the others."""

KUBELET_PREFIXES = ("kubelet.kubernetes.io", "node.kubernetes.io")


def _name(spec: ClusterSpec) -> Iterator[Problem]:
    name = spec.node.name
    if name is None or (wrong := syntax.check_subdomain(name.lower())) is None:
        return
    yield Problem(("node", "name"), f"`{name}` {wrong}", _suggest_name(name))


def _suggest_name(name: str) -> str | None:
    valid = "".join(c if (c.isascii() and c.isalnum()) or c in ".-" else "-" for c in name.lower())
    valid = valid.strip("-.")
    return f"use `{valid}`" if valid and syntax.check_subdomain(valid) is None else None


def _address(spec: ClusterSpec) -> Iterator[Problem]:
    if (text := spec.node.advertise_address) is not None:
        yield from check_address(spec, ("node", "advertiseAddress"), text)


def check_address(spec: ClusterSpec, path: FieldPath, text: str) -> Iterator[Problem]:
    """Check the address at which the other machines reach a machine."""
    address = syntax.parse_ip(text)
    if address is None:
        yield Problem(path, f"`{text}` is not an IP address")
    elif not syntax.is_reachable(address):
        yield Problem(
            path, f"`{text}` cannot be reached from other machines", "use an address of this machine"
        )
    else:
        yield from first_family(spec, path, address)
        yield from outside_subnets(spec, path, address)


def first_family(spec: ClusterSpec, path: FieldPath, address: syntax.Address) -> Iterator[Problem]:
    """Check that an API server address has the IP family of the first Service range."""
    services = syntax.parse_ranges(spec.networking.service_subnet)
    if services and services[0].version != address.version:
        message = f"`{address}` is IPv{address.version}, but the first service subnet is {services[0]}"
        fix = f"use an IPv{services[0].version} address, or other ranges: --service-cidr, --pod-network-cidr"
        yield Problem(path, message, fix, related_paths=(("networking", "serviceSubnet"),))


def _ipv6_address(spec: ClusterSpec) -> Iterator[Problem]:
    text, path = spec.node.ipv6_address, ("node", "ipv6Address")
    address = syntax.parse_ip(text or "")
    if text is None:
        return
    if address is None or address.version != 6 or not syntax.is_reachable(address):
        message = f"`{text}` is not an IPv6 address that other machines can reach"
        yield Problem(path, message, "use an address of this machine")
    elif not node_cidrs.is_dual_stack(spec):
        message = "applies only to dual-stack clusters, but networking.podSubnet has only one range"
        yield Problem(path, message, "set advertiseAddress", related_paths=(("networking", "podSubnet"),))
    else:
        yield from outside_subnets(spec, path, address)


def outside_subnets(spec: ClusterSpec, path: FieldPath, address: syntax.Address) -> Iterator[Problem]:
    """The address of a machine must not be in the pod or service subnet."""
    for field in ("podSubnet", "serviceSubnet"):
        subnet = spec.networking.pod_subnet if field == "podSubnet" else spec.networking.service_subnet
        for network in syntax.parse_ranges(subnet):
            if address in network:
                message = f"`{address}` is in networking.{field}, {network}"
                yield Problem(path, message, "change one of them", related_paths=(("networking", field),))


def _labels(spec: ClusterSpec) -> Iterator[Problem]:
    for key in spec.node.labels:
        if not (syntax.check_label_key(key) or _is_allowed(key)):
            fix = "set it with `kubectl label node` afterwards"
            yield Problem(("node", "labels", key), f"kubelets may not set `{key}`", fix)
    yield from check_labels(("node",), spec.node.labels)


def check_labels(at: FieldPath, labels: Mapping[str, str]) -> Iterator[Problem]:
    """Check the syntax of the labels in this section."""
    for key, value in labels.items():
        path = (*at, "labels", key)
        if wrong := syntax.check_label_key(key):
            yield Problem(path, f"`{key}` {wrong}")
        if wrong := syntax.check_label_value(value):
            yield Problem(path, f"`{value}` {wrong}")


def _is_allowed(key: str) -> bool:
    prefix, slash, _ = key.rpartition("/")
    if not slash or key in KUBELET_LABELS:
        return True
    if any(prefix == p or prefix.endswith(f".{p}") for p in KUBELET_PREFIXES):
        return True
    return not any(prefix == p or prefix.endswith(f".{p}") for p in ("kubernetes.io", "k8s.io"))


def _taints(spec: ClusterSpec) -> Iterator[Problem]:
    return check_taints(("node",), spec.node.taints or ())


def check_taints(at: FieldPath, taints: Sequence[Taint]) -> Iterator[Problem]:
    """Check the taints in this section."""
    for n, taint in enumerate(taints):
        if wrong := syntax.check_label_key(taint.key):
            yield Problem((*at, "taints", n, "key"), f"`{taint.key}` {wrong}")
        if wrong := syntax.check_label_value(taint.value):
            yield Problem((*at, "taints", n, "value"), f"`{taint.value}` {wrong}")
    for (key, effect), count in Counter((t.key, t.effect) for t in taints).items():
        if count > 1:
            yield Problem((*at, "taints"), f"`{key}:{effect}` is given {count} times", "keep one of them")


def _cri_sockets(spec: ClusterSpec) -> Iterator[Problem]:
    sockets: dict[FieldPath, str | None] = {("node", "criSocket"): spec.node.cri_socket}
    sockets |= {("hosts", n, "criSocket"): host.cri_socket for n, host in enumerate(spec.hosts)}
    for path, text in sockets.items():
        if text and not cri.is_endpoint(text):
            message = f"`{text}` is not the absolute path of a Unix socket"
            yield Problem(path, message, f"write it like {cri.DOCKER_ENDPOINT}")


NODE_RULES: tuple[Callable[[ClusterSpec], Iterable[Problem]], ...] = (
    _name,
    _address,
    _ipv6_address,
    _labels,
    _taints,
    _cri_sockets,
)
