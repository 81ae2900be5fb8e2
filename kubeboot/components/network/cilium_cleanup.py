"""What Cilium's agent changes on a machine, and how a reset removes it without the agent or the API.

The journal has its files and sysctls. Its state in the kernel needs the steps here, in their order.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterable, Mapping, Sequence

from kubeboot.engine.step import Blocked, Check, CheckOnly, Drift, Ok, Step, Target, View
from kubeboot.engine.undo import RemovePath, RemoveTree, RestoreSysctl, Undo, Unmount
from kubeboot.engine.values import Values
from kubeboot.host import distributions
from kubeboot.host.api import HostView
from kubeboot.host.model import BpfFilter, Chain, DeviceRoute, IptablesTable, RoutingRule

CONFIG_FILE = "/etc/cni/net.d/05-cilium.conflist"
_CONFIG_DIR, _RENAMED = "/etc/cni/net.d", ".cilium_bak"
_RECORD_STEP = "trees/cilium"
_RUN_DIR = "/run/cilium"
_FILES = (CONFIG_FILE, "/opt/cni/bin/cilium-cni", "/etc/sysctl.d/99-zzz-override_cilium.conf")
_IPTABLES_LOCK = "/run/xtables.lock"
_SYSCTLS = (
    "net.ipv4.conf.all.rp_filter", "net.ipv4.fib_multipath_use_neigh", "net.ipv4.ip_early_demux",
    "net.core.bpf_jit_enable", "kernel.timer_migration",
)  # fmt: skip
"""The agent also sets kernel.unprivileged_bpf_disabled to 1, which only a reboot can change."""
_BPF = "/sys/fs/bpf"
_MAPS = f"{_BPF}/tc/globals"
_LINK = re.compile(r"cilium_.+|lxc_health|lxc[0-9a-f]{12}")
_CHAIN = re.compile(r"(OLD_)?CILIUM_\w+")
_JUMP = re.compile(rf"(?:^| )(?:-[jg]|jump|goto) {_CHAIN.pattern}$")
_LOCAL_TABLE, _LOCAL_PRIORITY = 255, 100
_TO_PROXY_TABLE = 2004
_RULES = ((9, _TO_PROXY_TABLE), (10, 2005), (_LOCAL_PRIORITY, _LOCAL_TABLE))
"""The priority and the table of each routing rule."""


class RecordState(CheckOnly):
    """The journal has what the agent will change. It also tells a reset that the machine runs Cilium."""

    def check(self, view: View, values: Values) -> Check:
        return Ok()

    def undo_without_change(self, view: View) -> Sequence[Undo]:
        is_mounted = any(mount.point == _BPF for mount in view.host.mounts())
        return (
            *(() if is_mounted else (Unmount(_BPF),)),
            *(RestoreSysctl(key, value) for key in _SYSCTLS if (value := view.host.sysctl(key))),
            *map(RemovePath, _FILES),
            *(() if view.host.stat(_IPTABLES_LOCK) else (RemovePath(_IPTABLES_LOCK),)),
            RemoveTree(_RUN_DIR),
        )


def record_step(host: str) -> Step:
    """Return the step that precedes all changes of the machine, as all steps below `trees/` do."""
    return RecordState(id=_RECORD_STEP, title="Record the settings that Cilium changes", on=host)


def is_recorded(undo_list: Iterable[tuple[str, Undo]]) -> bool:
    """Return whether kubeboot has prepared the machine for Cilium."""
    return any(step == _RECORD_STEP for step, _ in undo_list)


def renamed_files(host: HostView) -> Mapping[str, str]:
    """Return the CNI configurations that the agent has disabled: the current path for each original one."""
    names = host.listdir(_CONFIG_DIR)
    originals = (name.removesuffix(_RENAMED) for name in names if name.endswith(_RENAMED))
    paths = (f"{_CONFIG_DIR}/{name}" for name in originals if name not in names)
    return {path: f"{path}{_RENAMED}" for path in paths}


def steps(host: str) -> tuple[Step, ...]:
    """Return the steps of a reset in order, for a machine whose pods have been stopped."""
    filters = DetachFilters(id="sweep/cilium-filters", title="Detach Cilium's tc filters", on=host)
    # A program whose maps are gone drops every packet, including those of SSH.
    requires = frozenset({filters.id})
    return (
        filters,
        RemovePins(id="sweep/cilium-bpf", title="Remove Cilium's BPF programs", on=host, requires=requires),
        DeleteLinks(id="sweep/cilium-links", title="Delete Cilium's interfaces", on=host),
        RemoveRoutingRules(id="sweep/cilium-routing", title="Remove Cilium's routing rules", on=host),
        RemoveChains(id="sweep/cilium-chains", title="Remove Cilium's iptables chains", on=host),
        UnmountCgroups(id="sweep/cilium-mounts", title="Unmount Cilium's control groups", on=host),
        RestoreNames(id="sweep/cilium-cni", title="Restore the CNI files that Cilium has renamed", on=host),
    )


class DetachFilters(Step):
    """The machine's own interfaces have none of Cilium's tc filters, which it uses before Linux 6.6."""

    def check(self, view: View, values: Values) -> Check:
        if not _pins(view.host):
            return Ok()
        if "tc" not in (facts := view.host.facts()).commands:
            hint = f"{distributions.install_hint(facts, 'tc')}, then run the same command again"
            return Blocked(
                "tc is not on the PATH, so Cilium's programs cannot be detached", hint, "KB_RESET_LEFT"
            )
        links = dict.fromkeys(each.link for each in _filters(view.host))
        return Drift(f"detach the filters of {', '.join(links)}", "remove") if links else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for each in _filters(target.host):
            target.host.delete_bpf_filter(each)


def _filters(host: HostView) -> list[BpfFilter]:
    links = (link.name for link in host.links() if not _LINK.fullmatch(link.name))
    return [each for link in links for each in host.bpf_filters(link) if each.name.startswith("cil_")]


class RemovePins(Step):
    """Nothing of Cilium is pinned. Unpinning a link detaches its program from an interface or a cgroup."""

    def check(self, view: View, values: Values) -> Check:
        return Drift(f"remove Cilium's programs and maps from {_BPF}", "remove") if _pins(view.host) else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for path in _pins(target.host):
            target.host.remove_tree(path)


def _pins(host: HostView) -> tuple[str, ...]:
    """Return the links, and then the maps, with their directories if nothing else is in them."""
    top, names = host.listdir(_BPF), host.listdir(_MAPS)
    maps = tuple(f"{_MAPS}/{name}" for name in names if name.startswith("cilium_"))
    if maps and len(maps) == len(names) and host.listdir(f"{_BPF}/tc") == ("globals",):
        maps = (f"{_BPF}/tc",)
    return (*((f"{_BPF}/cilium",) if "cilium" in top else ()), *maps)


class DeleteLinks(Step):
    """Cilium's interfaces do not exist, nor their routes."""

    def check(self, view: View, values: Values) -> Check:
        names = _links(view.host)
        return Drift(f"delete {len(names)} interfaces", "remove") if names else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for name in _links(target.host):
            target.host.delete_link(name)


def _links(host: HostView) -> list[str]:
    return [link.name for link in host.links() if _LINK.fullmatch(link.name)]


class RemoveRoutingRules(Step):
    """The rules for Cilium's proxies do not exist, and the kernel's rule for local addresses is the first."""

    def check(self, view: View, values: Values) -> Check:
        rules = _routing_rules(view.host)
        return Drift(f"remove {len(rules)} routing rules", "remove") if rules else Ok()

    def apply(self, target: Target, values: Values) -> None:
        host = target.host
        for rule in _routing_rules(host):
            if rule.table == _TO_PROXY_TABLE:
                everything = "0.0.0.0/0" if rule.version == 4 else "::/0"
                host.delete_routes((DeviceRoute(everything, "lo", rule.table),))
            local = [r for r in host.routing_rules() if (r.version, r.table) == (rule.version, _LOCAL_TABLE)]
            if [each for each in local if not each.selector] == [rule]:
                # Without this rule the machine receives nothing. networkd deletes one of another protocol.
                host.add_routing_rule(RoutingRule(rule.version, 0, _LOCAL_TABLE, "protocol kernel"))
            host.delete_routing_rule(rule)


def _routing_rules(host: HostView) -> list[RoutingRule]:
    rules = (rule for rule in host.routing_rules() if (rule.priority, rule.table) in _RULES)
    return [rule for rule in rules if rule.table != _LOCAL_TABLE or not rule.selector]


class RemoveChains(Step):
    """Cilium's chains do not exist. Its image has iptables, but the machine may have only nft."""

    def check(self, view: View, values: Values) -> Check:
        count = len(_nft_chains(view.host)) + sum(len(table.chains) for table in _legacy_tables(view.host))
        if count:
            return Drift(f"remove {count} chains", "remove")
        return Drift("delete the empty table raw", "remove") if _empty_raw_tables(view.host) else Ok()

    def apply(self, target: Target, values: Values) -> None:
        host = target.host
        for table in _legacy_tables(host):
            host.delete_iptables(table)
        if chains := _nft_chains(host):
            jumps = (r for r in host.nft_rules() if not _CHAIN.fullmatch(r.chain) and _jumps(r.text))
            host.delete_nft_chains(chains, tuple(jumps))
        for family in _empty_raw_tables(host):
            host.delete_nft_table(family, "raw")


def _jumps(rule: str) -> bool:
    return _JUMP.search(re.sub(r' comment ".*"$', "", rule)) is not None


def _nft_chains(host: HostView) -> tuple[Chain, ...]:
    return tuple(chain for chain in host.nft_chains() if _CHAIN.fullmatch(chain.name))


def _legacy_tables(host: HostView) -> Iterable[IptablesTable]:
    for table in host.iptables():
        chains = tuple(filter(_CHAIN.fullmatch, table.chains))
        if chains and table.tool.endswith("-legacy"):
            jumps = (rule for rule in table.rules if rule.split()[0] not in chains and _jumps(rule))
            yield dataclasses.replace(table, chains=chains, rules=tuple(jumps))


def _empty_raw_tables(host: HostView) -> list[str]:
    """Return their families. Every reset deletes the other empty tables of iptables."""
    chains = [chain for chain in host.nft_chains() if chain.table == "raw" and chain.family in ("ip", "ip6")]
    used = {c.family for c in chains if c.name not in ("PREROUTING", "OUTPUT") or c.policy == "drop"}
    used |= {rule.family for rule in (host.nft_rules() if chains else ()) if rule.table == "raw"}
    return sorted({chain.family for chain in chains} - used)


class UnmountCgroups(Step):
    """Nothing is mounted below Cilium's directory, where it mounts all control groups of the machine."""

    def check(self, view: View, values: Values) -> Check:
        points = _mount_points(view.host)
        return Drift(f"unmount {', '.join(points)}", "remove") if points else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for point in _mount_points(target.host):
            target.host.unmount(point)


def _mount_points(host: HostView) -> list[str]:
    return [mount.point for mount in reversed(host.mounts()) if mount.point.startswith(f"{_RUN_DIR}/")]


class RestoreNames(Step):
    """The configurations of other CNI networks have their original names."""

    def check(self, view: View, values: Values) -> Check:
        paths = renamed_files(view.host)
        return Drift(f"restore {', '.join(paths)}", "change") if paths else Ok()

    def apply(self, target: Target, values: Values) -> None:
        for original, current in renamed_files(target.host).items():
            target.host.rename(current, original)
