"""The sysctls that kubeboot itself needs, and how the kernel spells keys and values."""

from __future__ import annotations

import dataclasses
import re


@dataclasses.dataclass(frozen=True)
class Setting:
    """A sysctl. `minimum`: a larger value is kept. `optional`: a machine that cannot set it still works."""

    key: str
    value: int
    reason: str
    module: str = ""
    minimum: bool = False
    optional: bool = False
    component: str = ""
    """The sysctl is set only if kubeboot runs this component, as a replacement may need another value."""


_KUBELET = "the kubelet sets it when it starts; set here, reset can restore it"
_PROXY = "kube-proxy's default, which an unprivileged kube-proxy cannot set"
_INOTIFY = "one for every container's log and every mounted ConfigMap"
_BRIDGE = "br_netfilter"

SETTINGS = (
    Setting("net.ipv4.ip_forward", 1, "pods are routed"),
    Setting("net.bridge.bridge-nf-call-iptables", 1, "services between pods of one bridge", _BRIDGE),
    Setting("net.bridge.bridge-nf-call-ip6tables", 1, "the same for IPv6", _BRIDGE, optional=True),
    # Strict filtering (RHEL's default) drops packets whose reply would leave through another interface. The
    # kernel uses the larger of `all` and the interface's own value, and Cilium needs 0 on its interfaces.
    Setting("net.ipv4.conf.all.rp_filter", 2, "machines with several interfaces", component="flannel"),
    Setting("vm.overcommit_memory", 1, _KUBELET),
    Setting("vm.panic_on_oom", 0, _KUBELET),
    Setting("kernel.panic", 10, _KUBELET),
    Setting("kernel.panic_on_oops", 1, _KUBELET),
    Setting("kernel.keys.root_maxkeys", 1_000_000, _KUBELET),
    Setting("kernel.keys.root_maxbytes", 25_000_000, _KUBELET),
    Setting(
        "net.netfilter.nf_conntrack_tcp_timeout_established",
        86_400,
        _PROXY,
        "nf_conntrack",
        optional=True,
        component="kube-proxy",
    ),
    Setting(
        "net.netfilter.nf_conntrack_tcp_timeout_close_wait",
        3_600,
        _PROXY,
        "nf_conntrack",
        optional=True,
        component="kube-proxy",
    ),
    Setting("fs.inotify.max_user_instances", 8_192, _INOTIFY, minimum=True),
    Setting("fs.inotify.max_user_watches", 1_048_576, _INOTIFY, minimum=True),
)
CONNTRACK = Setting(
    "net.netfilter.nf_conntrack_max", 262_144, _PROXY, "nf_conntrack", minimum=True, optional=True
)
"""The kernel's own value for 4 GB and more. A machine with many CPUs needs a larger one."""
IPV6 = Setting("net.ipv6.conf.all.forwarding", 1, "pods are routed")
LOOPBACK = Setting("net.ipv4.conf.all.route_localnet", 1, "NodePorts on 127.0.0.1, for kube-proxy")
LOOPBACK_FIELD = "iptables.localhostNodePorts"

_ALIASES = {"net.ipv4.conf.all.forwarding": "net.ipv4.ip_forward", "net.nf_conntrack_max": CONNTRACK.key}
_OF_INTERFACE = re.compile(r"(net\.\w+\.(?:conf|neigh)\.)(.+)(\.[^./]+)")
_SWAP = str.maketrans("./", "/.")
_NUMBER = re.compile(r"(-?)(?:0[xX]([0-9a-fA-F]+)|(0[0-7]*)|([1-9][0-9]{0,30}))")
_RANGES = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")


def canonical(key: str) -> str:
    """Return the one spelling of a key: with dots, and with slashes for the dots in an interface's name."""
    dotted = key.translate(_SWAP) if "/" in key.partition(".")[0] else key
    if parts := _OF_INTERFACE.fullmatch(dotted):
        dotted = parts[1] + parts[2].replace(".", "/") + parts[3]
    return _ALIASES.get(dotted, dotted)


def as_path(key: str) -> str:
    """Return the path of a canonical key below /proc/sys, which is another spelling of it."""
    return key.translate(_SWAP)


def number(word: str) -> int | None:
    """Read a number as the kernel does, for which `010` is 8; None if it is no number."""
    if not (parts := _NUMBER.fullmatch(word)):
        return None
    return int(parts[1] + (parts[2] or parts[3] or parts[4]), 16 if parts[2] else 8 if parts[3] else 10)


def has_value(key: str, current: str, wanted: str) -> bool:
    """Return whether the kernel prints `current` once it has been given `wanted`.

    It prints numbers in decimal, keeps those of a list that it was not given, and merges ranges of ports.
    """
    if key.endswith("_reserved_ports"):
        return _ports(current) == _ports(wanted)
    numbers = [number(word) for word in wanted.split()]
    if numbers and None not in numbers:
        return [number(word) for word in current.split()[: len(numbers)]] == numbers
    return current.split() == wanted.split()


def _ports(text: str) -> set[int]:
    return {port for low, high in _RANGES.findall(text) for port in range(int(low), int(high or low) + 1)}
