"""What a reset removes besides the journalled changes: containers, mounts, interfaces, nftables tables."""

from __future__ import annotations

import dataclasses
import re
import signal

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.components.load_balancer import keepalived
from kubeboot.components.network import (
    backend_switch,
    flannel_backends,
    packet_rules,
    policy_gate,
    policy_labels,
    restricted_ports,
)
from kubeboot.components.node import pod_mounts
from kubeboot.components.runtime.external_runtime import advice
from kubeboot.config import containerd, cri
from kubeboot.engine.step import Blocked, Check, Drift, Impact, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.host.model import CONTAINER_PREFIX, Container, IptablesTable
from kubeboot.migrations.leftovers import FIRST_START_TABLE
from kubeboot.steps import files


class EnsureStopped(Step):
    """A unit is stopped."""

    unit: str

    def check(self, view: View, values: Values) -> Check:
        unit = view.host.unit(self.unit)
        return Ok() if unit.active in ("inactive", "failed") else Drift(f"stop {self.unit}", "remove")

    def apply(self, target: Target, values: Values) -> None:
        target.host.stop(self.unit)


class EnsureAbsent(Step):
    """A kubeboot directory does not exist or, if it is a mount point, is empty."""

    path: str

    def check(self, view: View, values: Values) -> Check:
        return Drift(f"remove {self.path}", "remove") if paths_to_remove(view.host, self.path) else Ok()

    def apply(self, target: Target, values: Values) -> None:
        remaining = tuple(
            name for path in paths_to_remove(target.host, self.path) for name in target.host.remove_tree(path)
        )
        if remaining:
            raise errors.KubebootError(
                f"could not remove {', '.join(remaining[:5])}",
                hint=f"see what is using it with `fuser -vm {arg(remaining[0])}`, "
                "then run `kubeboot reset` again",
                reason="KB_RESET_LEFT",
            )


def paths_to_remove(view: HostView, path: str) -> tuple[str, ...]:
    """Return the path itself, its entries if it is a mount point, or nothing if it does not exist."""
    if view.stat(path) is None:
        return ()
    if not any(mount.point == path for mount in view.mounts()):
        return (path,)
    return tuple(f"{path}/{name}" for name in files.list_content(view, path))


def steps(
    host: str,
    *,
    keeps_containerd: bool = False,
    shares_cni_plugins: bool = False,
    keeps_slice: bool = False,
    cri_socket: str = "",
    network: tuple[Step, ...] = (),
    force_unmount: bool = False,
) -> tuple[Step, ...]:
    """Return the cleanup steps in order. The kubelet stops first, because it would restart stopped pods.

    `keeps_containerd` and `shares_cni_plugins` specify what other software on the machine also uses.
    With `keeps_slice`, the pods' slice is emptied but kept. `cri_socket` is the endpoint of an external
    runtime, from which only the pods are removed. `network` has the steps that only its pod network needs.
    """
    runtime: Step = EnsureStopped(
        id="sweep/containerd", title="Stop containerd", on=host, unit=containerd.UNIT
    )
    if keeps_containerd:
        runtime = RemoveImages(id="sweep/images", title="Remove the pods' images", on=host)
    stop_slice: Step = EnsureStopped(
        id="sweep/slice", title="Stop the pods' slice", on=host, unit="kubepods.slice"
    )
    if keeps_slice:
        stop_slice = StopInnerSlices(id="sweep/slice", title="Empty the pods' slice", on=host)
    cgroups = RemoveCgroups(id="sweep/cgroups", title="Remove the pods' cgroups", on=host)
    roots = pod_mounts.POD_ROOTS if keeps_containerd or cri_socket else pod_mounts.ALL_ROOTS
    unmount = pod_mounts.UnmountPods(
        id=pod_mounts.STEP, title="Unmount the pods' volumes", on=host, roots=roots, force=force_unmount
    )
    shims = EndShims(id="sweep/shims", title="Stop the containerd shims", on=host, settle=ShimsEnded())
    tables = _COMPONENT_TABLES if shares_cni_plugins else NFT_TABLES
    ordered: tuple[Step, ...] = (
        EnsureStopped(id="sweep/kubelet", title="Stop the kubelet", on=host, unit="kubelet.service"),
        ReleaseVirtualAddress(
            id="sweep/virtual-ip", title="Release the virtual IP", on=host, settle=KeepalivedEnded()
        ),
        RemovePods(id="sweep/pods", title="Remove the pods' containers", on=host, cri_socket=cri_socket),
        stop_slice,
        *(() if cri_socket else (runtime, shims)),
        *(() if keeps_slice else (cgroups,)),
        unmount,
        *network,
        DeleteLinks(id="sweep/links", title="Delete the pod network's interfaces", on=host),
        EnsureStopped(
            id="sweep/ports", title="Stop restricting internal ports", on=host, unit=restricted_ports.UNIT
        ),
        EnsureStopped(
            id="sweep/packet-rules", title="Stop restoring packet rules", on=host, unit=packet_rules.UNIT
        ),
        backend_switch.RemoveRules(id="sweep/switch", title="Remove temporary routing rules", on=host),
        DeleteNftTables(
            id="sweep/nftables", title="Delete the pod network's nftables tables", on=host, names=tables
        ),
        RemoveIptablesRules(id="sweep/iptables", title="Remove the pods' iptables rules", on=host),
    )
    previous = (frozenset[str](), *(frozenset({step.id}) for step in ordered))
    return tuple(
        dataclasses.replace(step, after=behind, impact=Impact.RESTART)
        for step, behind in zip(ordered, previous, strict=False)
    )


# The network: the virtual IP, interfaces, nftables tables.

LINKS = ("cni0", *flannel_backends.LINKS, "kube-ipvs0")
_COMPONENT_TABLES = (
    "kube-proxy",
    "flannel-ipv4",
    "flannel-ipv6",
    "kube-network-policies",
    FIRST_START_TABLE,
    policy_gate.TABLE[1],
    policy_labels.TABLE[1],
    restricted_ports.TABLE[1],
)
NFT_TABLES = (*_COMPONENT_TABLES, "cni_hostport", "cni_plugins_masquerade")
"""The last two tables are created by the CNI plugins on machines without iptables."""


class ReleaseVirtualAddress(Step):
    """Stops keepalived and removes the virtual IP, so that another machine takes it over immediately."""

    def check(self, view: View, values: Values) -> Check:
        address = keepalived.find_virtual_address(view.host)
        if address is not None:
            return Drift(f"release {address[0].split('/')[0]}", "remove")
        return Drift("stop keepalived", "remove") if keepalived.find_processes(view.host) else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for pid in keepalived.find_processes(target.host):
            target.host.kill(pid, signal.SIGTERM)
        address = keepalived.find_virtual_address(target.host)
        if address is not None:
            target.host.delete_address(*address)


@dataclasses.dataclass(frozen=True)
class KeepalivedEnded:
    """No keepalived process is left."""

    sentence: str = "keepalived to stop"
    deadline: float = 10.0

    def unmet_reason(self, view: View, values: Values) -> str | None:
        return "keepalived is still running" if keepalived.find_processes(view.host) else None

    def explain(self, view: View) -> str:
        return ""


class DeleteLinks(Step):
    """flannel's and the bridge plugin's interfaces do not exist, nor their routes and addresses."""

    def check(self, view: View, values: Values) -> Check:
        names = _links(view)
        return Drift(f"delete {', '.join(names)}", "remove") if names else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for name in _links(target.view):
            target.host.delete_link(name)


def _links(view: View) -> tuple[str, ...]:
    return tuple(link.name for link in view.host.links() if link.name in LINKS)


class DeleteNftTables(Step):
    """The nftables tables of the cluster's components and the CNI plugins do not exist; all others stay."""

    names: tuple[str, ...] = NFT_TABLES

    def check(self, view: View, values: Values) -> Check:
        tables = _tables(view, self.names)
        return Drift(f"delete {', '.join(' '.join(t) for t in tables)}", "remove") if tables else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for family, name in _tables(target.view, self.names):
            target.host.delete_nft_table(family, name)


def _tables(view: View, names: tuple[str, ...]) -> tuple[tuple[str, str], ...]:
    return tuple(table for table in view.host.nft_tables() if table[1] in names)


# Pods: containers and their shims, control groups.

CGROUPS = "/sys/fs/cgroup"
ATTEMPTS = 3


class RemovePods(Step):
    """Removes all pod containers, and any container left by an interrupted run of kubeboot."""

    cri_socket: str = ""

    def check(self, view: View, values: Values) -> Check:
        if self.cri_socket and (problem := view.host.runtime_status(self.cri_socket).problem):
            path = cri.socket_path(self.cri_socket)
            hint = f"{advice.start_hint(self.cri_socket)}; if the runtime was uninstalled, remove {path}"
            blocked = Blocked(advice.describe_problem(self.cri_socket, problem), hint, "KB_RUNTIME")
            return blocked if view.host.stat(path) else Ok()
        try:
            containers = _pods(view)
        except errors.TimedOut as error:
            error.hint = (
                "if the container runtime hangs, restart it, for example with `systemctl restart "
                "containerd`, and run the same command again"
            )
            raise
        return Drift(f"remove {len(containers)} containers", "remove") if containers else Ok()

    def apply(self, target: Target, values: Values) -> None:
        """Try several times, because a call fails (`ttrpc: closed`) or hangs if a shim exits during it."""
        for attempts_left in reversed(range(ATTEMPTS)):
            failure = _remove_all(target)
            if failure is None:
                return
            if not attempts_left:
                raise failure


def _remove_all(target: Target) -> errors.KubebootError | None:
    """Try to remove each container, sandboxes last, and return the last failure."""
    failure: errors.KubebootError | None = None
    for container in sorted(_pods(target.view), key=lambda c: c.sandbox):
        try:
            target.host.remove_container(container.id)
        except CommandFailed as error:
            failure = error
        except errors.TimedOut as error:
            failure = error
            for pid in _shims(target.view, container.id):  # containerd cleans up after a shim that has died
                target.host.kill(pid, signal.SIGKILL)
    return failure


def _pods(view: View) -> tuple[Container, ...]:
    if view.host.unit(containerd.UNIT).active != "active" and not view.host.cri_socket():
        return ()
    return tuple(c for c in view.host.containers() if c.pod or c.sandbox or c.id.startswith(CONTAINER_PREFIX))


class RemoveImages(Step):
    """Removes the images in the kubelet's namespace from a containerd whose data directory is kept."""

    def check(self, view: View, values: Values) -> Check:
        images = view.host.images()
        return Drift(f"remove {len(images)} images", "remove") if images else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for image in target.host.images():
            for reference in filter(None, (image.id, image.name)):
                target.host.remove_image(reference)


class EndShims(Step):
    """No containerd shim runs, not even one whose container a killed run has removed."""

    def check(self, view: View, values: Values) -> Check:
        pids = _shims(view)
        return Drift(f"stop {len(pids)} {containerd.SHIM} processes", "remove") if pids else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for pid in _shims(target.view):
            target.host.kill(pid, signal.SIGKILL)


@dataclasses.dataclass(frozen=True)
class ShimsEnded:
    """No containerd shim is left."""

    sentence: str = "the containerd shims to exit"
    deadline: float = 10.0

    def unmet_reason(self, view: View, values: Values) -> str | None:
        pids = _shims(view)
        return f"{len(pids)} shims are still running" if pids else None

    def explain(self, view: View) -> str:
        return ""


def _shims(view: View, sandbox: str | None = None) -> tuple[int, ...]:
    """Return the PIDs of the shims of all pods, or of one pod sandbox."""
    return tuple(
        process.pid
        for process in view.host.processes()
        if process.name.startswith(containerd.SHIM) and containerd.NAMESPACE in process.cmdline
        if sandbox is None or sandbox in process.cmdline
    )


class StopInnerSlices(Step):
    """No slice inside kubepods.slice is active."""

    def check(self, view: View, values: Values) -> Check:
        slices = _inner_slices(view)
        return Drift(f"stop {len(slices)} slices", "remove") if slices else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for name in _inner_slices(target.view):
            target.host.stop(name)


def _inner_slices(view: View) -> list[str]:
    return [name for name in view.host.active_units() if re.fullmatch(r"kubepods-[^-]+\.slice", name)]


class RemoveCgroups(Step):
    """The pods' control groups do not exist, nor those of cgroup v1, which systemd does not remove."""

    def check(self, view: View, values: Values) -> Check:
        paths = _cgroups(view)
        return Drift(f"remove {len(paths)} control groups", "remove") if paths else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for path in _cgroups(target.view):
            target.host.remove_cgroup(path)


def _cgroups(view: View) -> tuple[str, ...]:
    hierarchies = (CGROUPS, *(f"{CGROUPS}/{name}" for name in view.host.listdir(CGROUPS)))
    return tuple(path for hierarchy in hierarchies if view.host.stat(path := f"{hierarchy}/kubepods.slice"))


# iptables: the CNI plugin portmap adds rules for host ports, and nothing else removes them.

POD_NETWORK = "cbr0"
"""The pod network's name in its CNI configuration; the plugins write it into their rules as a comment."""
COMPONENT_CHAINS = ("KUBE-", "FLANNEL-", "KUBEBOOT-")
"""The chains of kube-proxy, the kubelet, flannel and kubeboot."""
PLUGIN_CHAINS = ("CNI-HOSTPORT-", "CNI-DN-")
"""portmap's chains; podman's networks may use the same plugin."""
_NETWORK = re.compile(r'name: \\?"([^"\\]+)')
_TARGET = re.compile(r" -[jg] (\S+)")


class RemoveIptablesRules(Step):
    """iptables has no chains or rules of the cluster; all others stay.

    The kubelet creates the tables for its chains, and a firewall may have flushed them since. Therefore
    these tables are deleted whenever they are empty. iptables creates a table again when it needs one.
    """

    def check(self, view: View, values: Values) -> Check:
        if tables := _cluster_tables(view):
            chains = (f"{table.tool} {table.name}: {', '.join(table.chains)}" for table in tables)
            return Drift(f"remove chains from {'; '.join(chains)}", "remove")
        empty = ", ".join(map(" ".join, view.host.empty_iptables()))
        return Drift(f"delete the empty tables {empty}", "remove") if empty else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for table in _cluster_tables(target.view):
            target.host.delete_iptables(table)
        for family, name in target.host.empty_iptables():
            target.host.delete_nft_table(family, name)


def _cluster_tables(view: View) -> tuple[IptablesTable, ...]:
    tables = map(cluster_rules, view.host.iptables())
    return tuple(table for table in tables if table.chains or table.rules)


def cluster_rules(table: IptablesTable) -> IptablesTable:
    """Return the cluster's chains in a table, and the rules in other chains that jump to them."""
    networks = {name for rule in table.rules for name in _NETWORK.findall(rule)}
    prefixes = COMPONENT_CHAINS if networks - {POD_NETWORK} else (*COMPONENT_CHAINS, *PLUGIN_CHAINS)
    network_chains = {_target(rule) for rule in table.rules if POD_NETWORK in _NETWORK.findall(rule)}
    chains = tuple(chain for chain in table.chains if chain.startswith(prefixes) or chain in network_chains)
    rules = (rule for rule in table.rules if rule.split()[0] not in chains and _target(rule) in chains)
    return dataclasses.replace(table, chains=chains, rules=tuple(rules))


def _target(rule: str) -> str:
    targets = _TARGET.findall(rule)
    return targets[-1] if targets else ""
