"""The service that restores the cluster's packet rules after a firewall has removed them.

kube-proxy, flannel and kube-network-policies write their nftables tables at startup, and afterwards only the
changes. `systemctl restart nftables` and `nft flush ruleset` remove all tables.

The service also keeps the table of policy_labels.py. No step requires that table, because a kernel may
reject it. And it runs the script of policy_gate.py whenever a table changes.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Mapping

from kubeboot.base import templating
from kubeboot.components.network import (
    kube_proxy,
    network_policies,
    policy_gate,
    policy_labels,
    providers,
    restricted_ports,
)
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Impact, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.steps import units
from kubeboot.steps.node_service import NodeService

SCRIPT = "/usr/local/lib/kubeboot/restore-packet-rules"
UNIT = "kubeboot-packet-rules.service"
UNIT_FILE = f"/etc/systemd/system/{UNIT}"
SERVICE_STEP = "packet-rules/service"
_RESTORER = NodeService(
    purpose="restores packet rules",
    script=SCRIPT,
    service=UNIT,
    script_step="packet-rules/script",
    service_step="packet-rules/unit",
    start_step=SERVICE_STEP,
)
_POD_CGROUPS = "/kubepods"


def tables(spec: ClusterSpec) -> Mapping[str, str]:
    """Return the programs that write packet rules, with the name of each one's table."""
    networking = spec.networking
    has_proxy = networking.kube_proxy and kube_proxy.mode(spec) == "nftables"
    return {
        **({"kube-proxy": "kube-proxy"} if has_proxy else {}),
        **providers.of(spec).nft_tables(),
        **({network_policies.PROGRAM: network_policies.TABLE[1]} if network_policies.is_used(spec) else {}),
    }


def lost(host: HostView, spec: ClusterSpec) -> tuple[str, ...]:
    """Return the programs that are running on this machine but have no table."""
    existing = {name for _, name in host.nft_tables()}
    missing = [program for program, table in tables(spec).items() if table not in existing]
    running = {p.name for p in host.processes() if p.cgroup.startswith(_POD_CGROUPS)} if missing else set()
    if network_policies.PROGRAM in running.intersection(missing) and network_policies.lacks_module(host):
        running.remove(network_policies.PROGRAM)  # no restart helps, and policy_gate.py reports it
    return tuple(program for program in missing if program in running)


@dataclasses.dataclass(frozen=True)
class RulesWritten:
    """Every program that writes packet rules has written them."""

    spec: ClusterSpec = dataclasses.field(repr=False)
    sentence: str = "kube-proxy, flannel and kube-network-policies to write their packet rules"
    deadline: float = 60.0

    def unmet_reason(self, view: View, values: Values) -> str | None:
        programs = lost(view.host, self.spec)
        return f"{', '.join(programs)}: no table in nftables" if programs else None

    def explain(self, view: View) -> str:
        return view.host.journal_tail(UNIT)


class EnsurePacketRules(units.EnsureUnit):
    """The service runs, and no packet rules are missing: it restores them when it starts."""

    spec: ClusterSpec = dataclasses.field(repr=False)
    impact: Impact = Impact.NONE

    def check(self, view: View, values: Values) -> Check:
        unit_check = super().check(view, values)
        programs = lost(view.host, self.spec) if isinstance(unit_check, Ok) else ()
        if programs:
            return Drift(f"restore the packet rules of {', '.join(programs)}, which were removed", "change")
        return unit_check

    def apply(self, target: Target, values: Values) -> None:
        is_running = isinstance(super().check(target.view, values), Ok)
        super().apply(target, values)
        if is_running:
            target.host.restart(self.unit)


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for the script and its service, on machines that run pods."""
    if not node.is_node:
        return ()
    script = templating.read("kube-proxy/restore-packet-rules.sh")
    rules = {**tables(spec), **providers.of(spec).iptables_chains()}
    writers = tuple(f"{program}:{table}" for program, table in rules.items())
    kind = functools.partial(EnsurePacketRules, spec=spec, settle=RulesWritten(spec))
    labels = policy_labels.rules()
    events = restricted_ports.TABLE_EVENTS if spec.networking.restrict_ports else ""
    unsettled = policy_gate.UNSETTLED if policy_gate.is_used(spec) else ""
    values = {
        "gate": policy_gate.PLUGIN,
        "gate_unsettled": unsettled,
        "table_events": events,
        "writers": writers,
        "label_rules": labels,
        "enforces_policies": network_policies.is_used(spec),
    }
    inputs, after = (*writers, labels, events, unsettled), (policy_gate.STEP,) if unsettled else ()
    return _RESTORER.daemon_steps(node.name, script, values, inputs=inputs, after=after, kind=kind)
