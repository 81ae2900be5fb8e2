"""The settings of one machine, which are derived from the spec and the machine's facts."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Any, Literal

from kubeboot.base.paths import KUBERNETES_DIR
from kubeboot.config import containerd, pool_marks
from kubeboot.config.pool_marks import PoolMarks
from kubeboot.config.spec import MachineFile

RESOLVED_RESOLV_CONF = "/run/systemd/resolve/resolv.conf"
"""The name servers behind the stub of systemd-resolved."""
OWN_RESOLV_CONF = f"{KUBERNETES_DIR}/resolv.conf"
FILTERED_RESOLV_CONF = f"{KUBERNETES_DIR}/resolv-without-wildcards.conf"
AUTOMATIC_RESOLV_CONFS = ("/etc/resolv.conf", RESOLVED_RESOLV_CONF, OWN_RESOLV_CONF, FILTERED_RESOLV_CONF)
"""The files among which kubeboot chooses the resolv.conf for pods."""
Role = Literal["control_plane", "worker", "etcd", "load_balancer"]
ROLES: Mapping[str, Role] = {
    "control-plane": "control_plane",
    "worker": "worker",
    "etcd": "etcd",
    "lb": "load_balancer",
}
"""The roles, by their names in flags and in the Cluster file."""
NODE_ROLES: tuple[Role, ...] = ("control_plane", "worker")
"""The roles of the machines whose kubelet registers a Node."""


@dataclasses.dataclass(frozen=True)
class PoolSettings:
    """What a machine's pools and its own entry add up to. Created by `config.pools`."""

    names: tuple[str, ...] = ()
    """Its pools, from the lowest precedence on."""
    trusted: frozenset[str] = frozenset()
    """Those into which the user's own list puts it."""
    kubelet: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    sysctls: Mapping[str, str] = dataclasses.field(default_factory=dict)
    modules: tuple[str, ...] = ()
    packages: tuple[str, ...] = ()
    services: tuple[str, ...] = ()
    files: tuple[MachineFile, ...] = ()
    """Those that only the cluster or the machine has declared have neither content nor another source."""
    withheld: tuple[str, ...] = ()
    """The paths of its pools' files that it does not get, because it only claims those pools."""
    withheld_labels: tuple[str, ...] = ()
    """The same for the keys of labels that a kubelet cannot set itself. Added by `plans.node_marks`."""


@dataclasses.dataclass(frozen=True)
class NodeSettings:
    """The settings that steps need about their machine. Created by `plans.node_settings`."""

    name: str
    address: str
    role: Role
    pools: PoolSettings = dataclasses.field(default=PoolSettings(), kw_only=True, hash=False)
    undoes_pools: bool = dataclasses.field(default=False, kw_only=True)
    """Whether pools have changed the machine before, and this run knows which ones it has now."""
    has_pool_record: bool = dataclasses.field(default=False, kw_only=True)
    ipv6_address: str = ""
    """The Node's second address in a dual-stack cluster."""
    other_addresses: tuple[str, ...] = ()
    """More certificate addresses: of the other IP family, or the old ones during an address change."""
    former_sans: tuple[str, ...] = ()
    """Names that the configuration removes from the machine's certificates."""
    interface: str = ""
    has_default_route: bool = True
    """Whether `address`'s IP family has a default route, with a source address that pods can reply to."""
    has_ipv6_default_route: bool = True
    """The same as `has_default_route`, for `ipv6_address`."""
    advertised_links: tuple[str, ...] = ()
    """Interfaces whose IPv6 default route comes from router advertisements."""
    cpus: int = 1
    resolv_conf: str = "/etc/resolv.conf"
    nameservers: tuple[str, ...] = ()
    """Written to `resolv_conf` if kubeboot creates that file; else empty."""
    resolver_options: tuple[str, ...] = ()
    """The machine's `search` and `options` lines, for the same file."""
    has_search_domains: bool = dataclasses.field(default=False, kw_only=True)
    """A resolv.conf that pods may get has a search domain, or had one that was dropped."""
    cgroup_v2: bool = True
    kernel_release: str = dataclasses.field(default="", compare=False)
    has_selinux: bool = False
    """SELinux is enforcing or permissive."""
    can_lower_oom_score: bool = True
    labels: tuple[tuple[str, str], ...] = ()
    inherited_labels: frozenset[str] = frozenset()
    """The names of the `labels` that only the kubelet's flags specify. They apply when a Node registers."""
    former_labels: tuple[str, ...] = ()
    """The names of labels that the configuration removes from an existing Node."""
    mislabelled: frozenset[str] = frozenset()
    """The workers whose Nodes have the control plane's label, which this run removes."""
    taints: tuple[tuple[str, str, str], ...] = ()
    """(key, value, effect)."""
    keeps_taints: bool = False
    """The Node exists, and its taints are left unchanged."""
    was_single: bool = False
    """This run turns the cluster's setting `single` off."""
    former_taints: tuple[tuple[str, str, str], ...] = ()
    """Taints that an existing Node got from an earlier configuration; those not in `taints` are removed."""
    doubtful_taints: tuple[tuple[str, str, str], ...] = dataclasses.field(default=(), kw_only=True)
    """Former taints that stay, because only the worker says that they are from a configuration."""
    refused_names: tuple[tuple[str, str], ...] = dataclasses.field(default=(), kw_only=True)
    """The name or addresses that a worker's certificate must not have, each with the reason."""
    marks: PoolMarks = dataclasses.field(default=PoolMarks(), kw_only=True, hash=False)
    """The labels and taints of its pools, which `labels` and `taints` do not include."""
    kubelet_arguments: tuple[tuple[str, str], ...] = ()
    runs_haproxy: bool = True
    """The machine runs haproxy."""
    protects_kernel_defaults: bool = False
    """The kubelet refuses to start if the sysctls differ from the values that kubeboot sets."""
    signs_serving_certificate: bool = False
    """The kubelet uses a self-signed serving certificate, because a cloud provider gives the Node names that
    cannot be verified, or because the feature gate for requesting a certificate is disabled."""
    cri_socket: str = ""
    """The endpoint of the external container runtime, or empty if kubeboot provides containerd."""
    has_docker: bool = dataclasses.field(default=False, kw_only=True)
    """Docker is installed, whether or not it runs the pods."""
    keeps_containerd: bool = False
    """The machine keeps the containerd, shim and runc that it had before it was adopted."""
    keeps_containerd_config: bool = False
    """The machine keeps the config.toml that containerd had before the adoption."""
    memory_variables: tuple[tuple[str, str], ...] = dataclasses.field(default=(), kw_only=True)
    """Environment variables for the kubelet and containerd. containerd's shims inherit them."""
    raises_file_limit: bool = dataclasses.field(default=False, kw_only=True)
    proxy_variables: tuple[tuple[str, str], ...] = ()
    """Environment variables of containerd."""
    timeout_scale: float = 1.0
    """The factor by which the startup timeouts of static pods are extended."""
    keeps_timeouts: bool = False
    """The machine is already part of a running cluster, so `timeout_scale` changes no existing file."""

    @property
    def is_node(self) -> bool:
        """Whether the kubelet registers a Node.

        Otherwise it ignores the cluster's kubelet settings. It runs only static pods on the host's network,
        and never evicts them.
        """
        return self.role in NODE_ROLES

    @property
    def requested_labels(self) -> tuple[tuple[str, str], ...]:
        """The labels that this run sets on the Node, whatever it has now."""
        return tuple(label for label in self.labels if label[0] not in self.inherited_labels)

    @property
    def all_labels(self) -> tuple[tuple[str, str], ...]:
        """The `labels`, and those of its pools."""
        return tuple(sorted({**dict(self.labels), **pool_marks.labels(self.marks.given)}.items()))

    @property
    def all_taints(self) -> tuple[tuple[str, str, str], ...]:
        """The `taints`, and those of its pools."""
        given = pool_marks.taints(self.marks.given)
        replaced = {(key, effect) for key, _, effect in given}
        return (*(each for each in self.taints if (each[0], each[2]) not in replaced), *sorted(given))

    @property
    def runtime_endpoint(self) -> str:
        """The CRI endpoint to which the kubelet connects."""
        return self.cri_socket or containerd.ENDPOINT
