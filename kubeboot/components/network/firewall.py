"""The option openFirewall: opens this machine's firewalls for the cluster.

A unit adds the rules whenever a firewall has started, and removes them when the unit is stopped. The
administrator's rules stay as they are, and a firewall that is reloaded gets the rules again. On Nodes a timer
adds the ports of addons whose pods use the machine's own network: an addon may come later than the machine.
"""

from __future__ import annotations

import fnmatch
import hashlib
from collections.abc import Iterable

from kubeboot.base import templating
from kubeboot.components.kubelet import kubeconfig
from kubeboot.components.network import providers
from kubeboot.components.network.interface import Packets
from kubeboot.config import endpoint, removals
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.host.model import Chain
from kubeboot.kube.records.addon_records import LABEL
from kubeboot.steps import files, units
from kubeboot.steps.node_service import NodeService

SCRIPT = "/usr/local/lib/kubeboot/firewall"
UNIT = "kubeboot-firewall.service"
UNIT_FILE = f"/etc/systemd/system/{UNIT}"
REOPEN_SERVICE = "kubeboot-firewall-reopen.service"
ADDONS_TIMER = "kubeboot-firewall-addons.timer"
ADDONS_SERVICE = "kubeboot-firewall-addons.service"
ADDONS_STATE = "/run/kubeboot-firewall-addons"
STATE = "/run/kubeboot-firewall"
"""The digest of the script that has run. The file exists only while the script's rules are active."""
UFW = "ufw.service"
_FIREWALLD = "firewalld.service"
FIREWALLS = (
    _FIREWALLD,
    UFW,
    "nftables.service",
    "netfilter-persistent.service",
    "iptables.service",
    "ip6tables.service",
    "shorewall.service",
    "shorewall6.service",
    "ferm.service",
    "firehol.service",
    "csf.service",
)
_HOOKS = ("input", "forward")
_CLUSTER_TABLES = ("kube-proxy", "flannel-*", "kube-network-policies", "calico", "kubeboot-*")
"""Patterns for the nftables tables that are not firewalls. Opening them would disable a protection."""
_FIREWALLD_TABLE = "firewalld"
"""firewalld removes foreign rules from its table, so it gets policies instead."""
_TAG_TABLE = "kubeboot-firewalld"
"""It tags the packets that firewalld's policies could not match otherwise."""
_KUBELET_CHAINS = "KUBE-"


def loaded_firewalls(host: HostView) -> frozenset[str]:
    """Return the units of the firewalls whose rules are loaded. `ufw enable` loads them without its unit."""
    chains = host.nft_chains()
    names = {chain.name for chain in chains}
    if host.read("/proc/net/ip_tables_names"):
        names.update(name for table in host.iptables() for name in table.chains)
    # `ufw disable` leaves its primary chains behind, but not the user's.
    signs = {
        UFW: "ufw-user-input" in names,
        _FIREWALLD: any(each.table == _FIREWALLD_TABLE for each in chains),
    }
    return frozenset(unit for unit, is_loaded in signs.items() if is_loaded)


def ports(spec: ClusterSpec, node: NodeSettings) -> tuple[int, ...]:
    """Return the TCP ports on which this machine accepts connections from other machines and from pods."""
    etcd = () if spec.etcd.external else (2379, 2380)
    balancer = (spec.load_balancer.port,) if endpoint.runs_haproxy(spec, node.role) else ()
    of_nodes = (10250, *providers.of(spec).tcp_ports())
    return {
        "control_plane": (spec.api_server.bind_port, *balancer, *etcd, *of_nodes),
        "worker": of_nodes,
        "etcd": (2379, 2380),
        "load_balancer": balancer,
    }[node.role]


def udp_ports(spec: ClusterSpec, node: NodeSettings, *, both_backends: bool = False) -> tuple[int, ...]:
    """Return the UDP ports to open. The ports of a user-managed pod network are not included."""
    return providers.of(spec).udp_ports(both_backends=both_backends) if node.is_node else ()


def _other_packets(spec: ClusterSpec, node: NodeSettings) -> tuple[Packets, ...]:
    return providers.of(spec).other_packets() if node.is_node else ()


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps that install and run the script, its unit, and the timer for addon ports.

    The rules are removed only when openFirewall is explicitly removed, because `join --open-firewall` sets it
    for one machine and is not stored in the cluster.
    """
    if not spec.open_firewall and removals.covers(spec.removed, "openFirewall"):
        return (CloseFirewalls(id="firewall/close", title="Remove kubeboot's firewall rules", on=node.name),)
    if not spec.open_firewall:
        return ()
    addons = _addon_steps(node) if node.is_node else ()
    return (*opening_steps(spec, node), *_reopening_steps(node), *addons)


def opening_steps(spec: ClusterSpec, node: NodeSettings, *, both_backends: bool = False) -> tuple[Step, ...]:
    """Return the steps that install the script and its unit, and run it. A switch needs `both_backends`."""
    text = script(spec, node, both_backends=both_backends)
    unit = templating.template("systemd/kubeboot-firewall.service.j2", script=SCRIPT, firewalls=FIREWALLS)
    opened = (("TCP", ports(spec, node)), ("UDP", udp_ports(spec, node, both_backends=both_backends)))
    texts = (f"{protocol} {', '.join(map(str, numbers))}" for protocol, numbers in opened if numbers)
    return (
        files.EnsureFile(
            id="firewall/script",
            title="Write the firewall script",
            on=node.name,
            path=SCRIPT,
            data=text.encode(),
            mode=0o755,
        ),
        files.EnsureUnitFile(
            id="firewall/unit",
            title="Write the firewall script's unit",
            on=node.name,
            path=UNIT_FILE,
            data=unit.encode(),
            unit=UNIT,
        ),
        OpenFirewalls(
            id="firewall/open",
            title=f"Open {', '.join(texts)} in firewalls",
            on=node.name,
            requires=frozenset({"firewall/script", "firewall/unit"}),
            unit=UNIT,
            digest=hashlib.sha256(text.encode()).hexdigest(),
            tags_packets=bool(_other_packets(spec, node)),
        ),
    )


def _reopening_steps(node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for the unit that runs the script again whenever a firewall starts."""
    text = templating.template(f"systemd/{REOPEN_SERVICE}.j2", unit=UNIT, state=STATE, firewalls=FIREWALLS)
    write = files.EnsureUnitFile(
        id="firewall/reopen-service",
        title="Write the unit that reopens a restarted firewall",
        on=node.name,
        path=f"/etc/systemd/system/{REOPEN_SERVICE}",
        data=text.encode(),
        unit=REOPEN_SERVICE,
    )
    enable = units.EnsureEnabled(
        id="firewall/reopen",
        title="Enable the unit that reopens a restarted firewall",
        on=node.name,
        requires=frozenset({write.id, "firewall/open"}),
        unit=REOPEN_SERVICE,
    )
    return write, enable


_KUBELET = frozenset({"kubelet/kubectl", "kubelet/service", "kubeconfig/kubelet"})
_ADDON_PORTS = NodeService(
    purpose="opens addon ports in firewalls",
    script=SCRIPT,
    service=ADDONS_SERVICE,
    trigger=ADDONS_TIMER,
    service_step="firewall/addons-service",
    trigger_step="firewall/addons-timer",
    start_step="firewall/addons",
)


def _addon_steps(node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for the addon ports timer, which starts once the kubelet's credentials exist."""
    state = files.EnsureDataDir(
        id="firewall/addons-state",
        title="Create the state directory for addon ports",
        on=node.name,
        requires=frozenset({"trees/"}),
        path=ADDONS_STATE,
    )
    *written, timer = _ADDON_PORTS.triggered_steps(node.name, requires={*_KUBELET, state.id, "firewall/open"})
    return (*written, state, timer)


def script(spec: ClusterSpec, node: NodeSettings, *, both_backends: bool = False) -> str:
    """Return the script that adds and removes the rules."""
    has_pods, networking = node.is_node, spec.networking
    links = providers.of(spec).links(both_backends=both_backends)
    ranges = networking.pod_ranges if has_pods and links else ()
    return templating.template(
        "firewall/firewall.sh.j2",
        tcp=ports(spec, node),
        udp=udp_ports(spec, node, both_backends=both_backends),
        has_pods=has_pods,
        pods=tuple(("ip6" if ":" in part else "ip", part) for part in ranges),
        untouched=(*_CLUSTER_TABLES, _FIREWALLD_TABLE),
        other_packets=_other_packets(spec, node),
        tag_table=_TAG_TABLE,
        links=links,
        nft_links=_nft_links(links),
        ipv6=any(":" in part for part in (node.address, *networking.service_ranges)),
        vrrp=endpoint.runs_keepalived(spec, node.role),
        addons=ADDONS_STATE,
        kubeconfig=kubeconfig.PATH,
        label=LABEL,
        node=node.name,
        unit=UNIT,
    )


def _nft_links(links: tuple[str, ...]) -> tuple[str, ...]:
    """Return the values that together match these interfaces. Older versions of nft have no `*` in sets."""
    names = ", ".join(f'"{link}"' for link in links if "*" not in link)
    return (f"{{ {names} }}", *(f'"{link}"' for link in links if "*" in link))


def is_cluster_table(name: str) -> bool:
    """Return whether an nftables table belongs to the cluster, rather than to a firewall."""
    return any(fnmatch.fnmatchcase(name, pattern) for pattern in _CLUSTER_TABLES)


def find_bypassed(host: HostView) -> list[str]:
    """Return the cluster's own tables that have the script's accept rules, which disable their protection."""
    names = {f"kubeboot-{hook}" for hook in _HOOKS}
    return sorted({c.table for c in host.nft_chains() if c.name in names and is_cluster_table(c.table)})


def closed_chains(chains: Iterable[Chain]) -> tuple[Chain, ...]:
    """Return the nftables chains that filter traffic and have no kubeboot rule."""
    all_chains = tuple(chains)
    opened = {(c.family, c.table, c.name.lower()) for c in all_chains}
    return tuple(
        chain
        for chain in all_chains
        if chain.hook in _HOOKS
        and chain.table != _FIREWALLD_TABLE
        and not is_cluster_table(chain.table)
        and (chain.family, chain.table, f"kubeboot-{chain.hook}") not in opened
    )


def find_closed(host: HostView) -> tuple[Chain, ...]:
    """Return the closed chains that can block packets, ignoring the kubelet's own chain in `filter`."""
    tables = {
        (rule.family, rule.table)
        for rule in host.nft_blocking_rules()
        if not rule.chain.startswith(_KUBELET_CHAINS)
    }
    return tuple(
        chain
        for chain in closed_chains(host.nft_chains())
        if chain.policy == "drop" or (chain.family, chain.table) in tables
    )


class OpenFirewalls(units.EnsureActive):
    """The unit has run with this script, and no firewall was reloaded since then."""

    digest: str
    tags_packets: bool = False

    def check(self, view: View, values: Values) -> Check:
        chains = ", ".join(f"{c.family} {c.table} {c.name}" for c in find_closed(view.host))
        unit_check = super().check(view, values)
        if self._has_stale_unit_alone(view):
            return Drift(f"reload systemd: the file of {self.unit} has changed", "change", no_impact=True)
        if isinstance(unit_check, Drift):
            return Drift(
                f"{unit_check.summary}{f', which opens {chains}' if chains else ''}", unit_check.change
            )
        if not self._has_run(view):
            return Drift(f"reload {self.unit}: its script has changed", "change")
        if bypassed := ", ".join(find_bypassed(view.host)):
            return Drift(f"remove kubeboot's accept rules from {bypassed}", "change")
        if self._has_lost_tags(view):
            return Drift(f"restore the nftables table {_TAG_TABLE}", "change")
        return Drift(f"reopen {chains} after a firewall reload", "change") if chains else Ok()

    def apply(self, target: Target, values: Values) -> None:
        if self._has_stale_unit_alone(target.view):
            target.host.daemon_reload()
        else:
            target.host.enable(self.unit, reload=self._is_stale(target.host))
            target.host.reload_or_restart(self.unit)  # A restart would close the firewalls in between.

    def _has_run(self, view: View) -> bool:
        """Return whether the current script has run."""
        return (view.host.read(STATE) or b"").split()[:1] == [self.digest.encode()]

    def _has_lost_tags(self, view: View) -> bool:
        """Return whether firewalld has loaded its rules again after a flush, without the script."""
        if not self.tags_packets:
            return False
        tables = {chain.table for chain in view.host.nft_chains()}
        is_running = view.host.unit(_FIREWALLD).active == "active"
        return is_running and _FIREWALLD_TABLE in tables and _TAG_TABLE not in tables

    def _has_stale_unit_alone(self, view: View) -> bool:
        """Return whether only the unit file changed. The script then need not run again."""
        unit = view.host.unit(self.unit)
        is_open = self._has_run(view) and not find_closed(view.host) and not find_bypassed(view.host)
        is_stale = unit.stale and unit.active == "active" and unit.enabled
        return is_stale and is_open and not self._has_lost_tags(view)


_UNITS = (ADDONS_TIMER, ADDONS_SERVICE, REOPEN_SERVICE, UNIT)


class CloseFirewalls(Step):
    """Removes the units and their script. Stopping the service removes its rules."""

    def check(self, view: View, values: Values) -> Check:
        if view.host.stat(SCRIPT) is None:
            return Ok()
        warning = "kubeboot's firewall rules are removed, so your own rules must allow the cluster's traffic"
        return Drift(f"stop and remove {UNIT}", "remove", warning=warning)

    def apply(self, target: Target, values: Values) -> None:
        """Remove the script last, so that the next run repeats an interrupted removal."""
        host = target.host
        for unit in _UNITS:
            units.remove_unit(host, unit)
        host.remove_tree(ADDONS_STATE)
        host.remove(SCRIPT)
