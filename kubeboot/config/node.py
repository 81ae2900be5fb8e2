"""The settings of one machine, which follow from the spec and the machine's facts."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Literal

from kubeboot.config import containerd

RESOLVED_RESOLV_CONF = "/run/systemd/resolve/resolv.conf"
"""The name servers behind the stub of systemd-resolved."""
Role = Literal["control_plane", "worker", "etcd", "load_balancer"]
ROLES: Mapping[str, Role] = {
    "control-plane": "control_plane",
    "worker": "worker",
    "etcd": "etcd",
    "lb": "load_balancer",
}
"""By their names in flags and in the Cluster file."""


@dataclasses.dataclass(frozen=True)
class NodeSettings:
    """What steps need to know about their machine; made by `plans.node_settings`."""

    name: str
    address: str
    role: Role
    ipv6_address: str = ""
    """The second one of its Node, in a dual-stack cluster."""
    other_addresses: tuple[str, ...] = ()
    """Further ones in its certificates: of the other IP family, and from before a move that has not ended."""
    former_sans: tuple[str, ...] = ()
    """Names that the configuration removes from its certificates."""
    interface: str = ""
    has_default_route: bool = True
    """For the IP family of `address`; also a source address for Services that pods can answer."""
    has_ipv6_default_route: bool = True
    """For `ipv6_address`."""
    advertised_links: tuple[str, ...] = ()
    """Interfaces whose default route for IPv6 the kernel has from router advertisements."""
    cpus: int = 1
    resolv_conf: str = "/etc/resolv.conf"
    nameservers: tuple[str, ...] = ()
    """Written to `resolv_conf` if kubeboot creates that file; else empty."""
    resolver_options: tuple[str, ...] = ()
    """The machine's `search` and `options` lines, for the same file."""
    cgroup_v2: bool = True
    has_selinux: bool = False
    """SELinux is enforcing or permissive."""
    can_lower_oom_score: bool = True
    labels: tuple[tuple[str, str], ...] = ()
    former_labels: tuple[str, ...] = ()
    """The names of labels that the configuration removes from an existing Node."""
    taints: tuple[tuple[str, str, str], ...] = ()
    """(key, value, effect)."""
    keeps_taints: bool = False
    """The Node exists, and its taints stay as they are."""
    was_single: bool = False
    """This run turns the cluster's setting `single` off."""
    former_taints: tuple[tuple[str, str, str], ...] = ()
    """Taints that an existing Node got from an earlier configuration; those not in `taints` are removed."""
    kubelet_arguments: tuple[tuple[str, str], ...] = ()
    runs_haproxy: bool = True
    """The machine runs haproxy."""
    protects_kernel_defaults: bool = False
    """The kubelet does not start with other sysctls than those that kubeboot sets."""
    signs_serving_certificate: bool = False
    """Its kubelet signs its serving certificate itself: a cloud's names for it are on no record, or it lacks
    the feature gate to ask for one."""
    cri_socket: str = ""
    """The endpoint of its external container runtime; empty if kubeboot provides containerd."""
    keeps_containerd: bool = False
    """containerd, its shim and runc are those that the machine had before it was adopted."""
    keeps_containerd_config: bool = False
    """The same for containerd's config.toml."""
    memory_variables: tuple[tuple[str, str], ...] = dataclasses.field(default=(), kw_only=True)
    """For the kubelet and containerd, whose shims inherit them."""
    proxy_variables: tuple[tuple[str, str], ...] = ()
    """Environment variables of containerd."""
    timeout_scale: float = 1.0
    """By this factor its static pods have longer to start."""
    keeps_timeouts: bool = False
    """The machine is already part of a running cluster, so `timeout_scale` changes no existing file."""

    @property
    def runtime_endpoint(self) -> str:
        """The endpoint to which its kubelet connects."""
        return self.cri_socket or containerd.ENDPOINT
