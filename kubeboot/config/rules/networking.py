"""Rules for the address ranges of pods and Services, of one IP family or of both."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterable, Iterator

from kubeboot.config import node_cidrs, syntax
from kubeboot.config.problems import FieldPath, Problem, quote_value
from kubeboot.config.spec import ClusterSpec

MIN_ADDRESSES = 10
MAX_SERVICE_BITS = 20
MAX_NODE_BITS = 16
MIN_IPV6_MTU = 1280

_POD: FieldPath = ("networking", "podSubnet")
_SERVICE: FieldPath = ("networking", "serviceSubnet")
_RESERVED = (
    ("loopback", ipaddress.ip_network("127.0.0.0/8")),
    ("link-local", ipaddress.ip_network("169.254.0.0/16")),
    ("multicast", ipaddress.ip_network("224.0.0.0/4")),
    ("this-network", ipaddress.ip_network("0.0.0.0/8")),
    ("loopback", ipaddress.ip_network("::/127")),
    ("IPv4-mapped", ipaddress.ip_network("::ffff:0:0/96")),
    ("link-local", ipaddress.ip_network("fe80::/10")),
    ("site-local", ipaddress.ip_network("fec0::/10")),
    ("multicast", ipaddress.ip_network("ff00::/8")),
)


def _subnets(spec: ClusterSpec) -> tuple[tuple[FieldPath, str], ...]:
    """Return the cluster's subnets. A pod network that assigns its own addresses needs no pod subnet."""
    networking = spec.networking
    has_pods = networking.pod_subnet or networking.traits.uses_node_ranges
    return (*(((_POD, networking.pod_subnet),) if has_pods else ()), (_SERVICE, networking.service_subnet))


def _ranges(spec: ClusterSpec) -> Iterator[Problem]:
    for path, text in _subnets(spec):
        for part in text.split(","):
            network, wrong, fix = syntax.parse_cidr(part)
            if wrong:
                yield Problem(path, f"{quote_value(part)} {wrong}", fix)
            elif network is not None and network.num_addresses < MIN_ADDRESSES:
                yield Problem(
                    path, f"`{part}` has fewer than {MIN_ADDRESSES} addresses", "use a larger range"
                )


def _families(spec: ClusterSpec) -> Iterator[Problem]:
    """Require one range, or two with IPv4 first, and the same families for pods and Services."""
    families: dict[FieldPath, list[int]] = {}
    for path, text in _subnets(spec):
        networks = syntax.parse_ranges(text)
        versions = [int(network.version) for network in networks]
        if len(versions) != text.count(",") + 1:
            continue  # `_ranges` reports it
        if len(versions) > 2:
            yield Problem(path, "has more than two ranges", "specify one range, or one of each IP family")
        elif len(versions) == 2 and versions[0] == versions[1]:
            message = f"`{text}` has two IPv{versions[0]} ranges"
            yield Problem(path, message, "specify one range, or one of each IP family")
        elif versions == [6, 4]:
            message = f"`{text}` begins with IPv6, but in a dual-stack cluster the IPv4 range must come first"
            yield Problem(path, message, f"write it as {networks[1]},{networks[0]}")
        else:
            families[path] = versions
    if len(families) == 2 and families[_POD] != families[_SERVICE]:
        pods, services = (" and ".join(f"IPv{version}" for version in found) for found in families.values())
        message = f"the pod subnet is {pods}, but the service subnet is {services}"
        fix = "give both the same IP families: --pod-network-cidr, --service-cidr"
        yield Problem(_POD, message, fix, related_paths=(_SERVICE,))


def _range_sizes(spec: ClusterSpec) -> Iterator[Problem]:
    for services in syntax.parse_ranges(spec.networking.service_subnet):
        if services.max_prefixlen - services.prefixlen > MAX_SERVICE_BITS:
            least = services.max_prefixlen - MAX_SERVICE_BITS
            yield Problem(
                _SERVICE, f"`{services}` is too large for the API server", f"use /{least} or a longer prefix"
            )
    for pods in syntax.parse_ranges(spec.networking.pod_subnet):
        yield from _pod_range_size(spec, pods)


def _pod_range_size(spec: ClusterSpec, pods: syntax.Network) -> Iterator[Problem]:
    length = node_cidrs.node_prefix_length(spec, pods.version)
    if length is None or pods.num_addresses < MIN_ADDRESSES:
        return
    flags = tuple(_mask_path(n) for n in node_cidrs.flag_indexes(spec, pods.version).values())
    if pods.prefixlen > length:
        flag = node_cidrs.FLAGS[6] if pods.version == 6 else node_cidrs.ANY_FAMILY
        fix = f"use a larger range, or a longer {flag} in controllerManager.extraArgs"
        yield Problem(_POD, f"`{pods}` is smaller than the /{length} of one node", fix, related_paths=flags)
    elif length - pods.prefixlen > MAX_NODE_BITS:
        least = length - MAX_NODE_BITS
        yield Problem(_POD, f"`{pods}` is too large", f"use /{least} or a longer prefix", related_paths=flags)


def _node_ranges(spec: ClusterSpec) -> Iterator[Problem]:
    """Check for flags that kube-controller-manager rejects: invalid lengths, or another IP family."""
    arguments = spec.controller_manager.extra_args
    versions = {network.version for network in syntax.parse_ranges(spec.networking.pod_subnet)}
    for version in sorted(versions):
        given = node_cidrs.flag_indexes(spec, version)
        are_numbers = all(arguments[n].value.isdigit() for n in given.values())
        if given and are_numbers and node_cidrs.node_prefix_length(spec, version) is None:
            n = max(given.values())
            message = (
                f"--{arguments[n].name}={arguments[n].value}: kube-controller-manager does not accept it"
            )
            names = (node_cidrs.ANY_FAMILY, node_cidrs.FLAGS[version])
            flags = names[1:] if len(versions) == 2 else names
            choice = f"one of {' and '.join(flags)}" if len(flags) == 2 else flags[0]
            yield Problem(
                _mask_path(n), message, f"set {choice}, from 1 to {node_cidrs.LONGEST_PREFIX[version]}"
            )
    for n, argument in enumerate(arguments):
        if argument.value == "0" or not versions:
            continue
        foreign = next((v for v, name in node_cidrs.FLAGS.items() if name == argument.name), None)
        if foreign is not None and foreign not in versions:
            message = f"--{argument.name}: the pod subnet is IPv{10 - foreign}"
            yield Problem(_mask_path(n), message, "remove it")
        elif argument.name == node_cidrs.ANY_FAMILY and len(versions) == 2:
            message = f"--{argument.name}: there are two pod subnets"
            yield Problem(_mask_path(n), message, f"set {' and '.join(node_cidrs.FLAGS.values())} instead")


def _mask_path(n: int) -> FieldPath:
    return ("controllerManager", "extraArgs", n, "value")


def _range_overlap(spec: ClusterSpec) -> Iterator[Problem]:
    for pods in syntax.parse_ranges(spec.networking.pod_subnet):
        for services in syntax.parse_ranges(spec.networking.service_subnet):
            if pods.overlaps(services):
                message = f"the pod subnet {pods} and the service subnet {services} overlap"
                yield Problem(_POD, message, "use two separate ranges", related_paths=(_SERVICE,))


def _reserved_ranges(spec: ClusterSpec) -> Iterator[Problem]:
    for path, text in _subnets(spec):
        for network in syntax.parse_ranges(text):
            for kind, reserved in _RESERVED:
                if network.overlaps(reserved):
                    message = f"`{network}` contains {kind} addresses, {reserved}"
                    yield Problem(path, message, "use another range")


def _mtu(spec: ClusterSpec) -> Iterator[Problem]:
    networking, path = spec.networking, ("networking", "mtu")
    if networking.mtu is None:
        return
    if "networking.mtu" in networking.traits.refused_settings:
        yield Problem(path, "applies only to flannel", "remove it, and set the MTU in your own pod network")
    elif ":" in networking.pod_subnet and networking.mtu < MIN_IPV6_MTU:
        yield Problem(path, f"{networking.mtu} is too small for IPv6", f"use at least {MIN_IPV6_MTU}")


def _trusted_ranges(spec: ClusterSpec) -> Iterator[Problem]:
    for index, text in enumerate(spec.networking.trusted_ranges):
        _, wrong, fix = syntax.parse_cidr(text)
        if address := syntax.parse_ip(text):
            fix = f"write it as {address}/{address.max_prefixlen}"
        if wrong:
            yield Problem(("networking", "trustedRanges", index), f"{quote_value(text)} {wrong}", fix)


def _metadata_addresses(spec: ClusterSpec) -> Iterator[Problem]:
    given, path = spec.networking.metadata_addresses, ("networking", "metadataAddresses")
    if given == ():
        yield Problem(path, "is empty", "remove it, or set networking.blockMetadata to false")
    for index, text in enumerate(given or ()):
        address = syntax.parse_ip(text)
        if address is None or address.is_unspecified or getattr(address, "ipv4_mapped", None):
            message = f"{quote_value(text)} is not the IP address of a server"
            yield Problem((*path, index), message, "write one address, without a port or a prefix length")


def _encryption(spec: ClusterSpec) -> Iterator[Problem]:
    networking = spec.networking
    if networking.encryption != "none" and "networking.encryption" in networking.traits.refused_settings:
        addon = networking.traits.addon
        fix = (
            f"remove it, and set `encryption: {{enabled: true, type: wireguard}}` in addons.{addon}.values"
            if addon
            else "remove it, and enable encryption in your own pod network"
        )
        yield Problem(("networking", "encryption"), "applies only to flannel", fix)


def _vxlan_restriction(spec: ClusterSpec) -> Iterator[Problem]:
    if spec.networking.restrict_vxlan is False and spec.networking.traits.is_managed:
        message = "can be false only for a pod network that you install yourself"
        fix = "remove it, and admit further sources with networking.trustedRanges"
        related = (("networking", "podNetwork"),)
        yield Problem(("networking", "restrictVxlan"), message, fix, related_paths=related)


NETWORK_RULES: tuple[Callable[[ClusterSpec], Iterable[Problem]], ...] = (
    _ranges,
    _families,
    _range_sizes,
    _node_ranges,
    _range_overlap,
    _reserved_ranges,
    _mtu,
    _encryption,
    _vxlan_restriction,
    _trusted_ranges,
    _metadata_addresses,
)
