"""Lets pod traffic pass Docker's firewall rules.

Docker sets the policy of the chain FORWARD to DROP, which flannel's own table cannot override.
"""

from __future__ import annotations

from kubeboot.base import templating
from kubeboot.components.network import providers
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Ok, Step, View
from kubeboot.engine.values import Values
from kubeboot.steps import files, units

SCRIPT = "/usr/local/lib/kubeboot/docker-forwarding"
UNIT = "kubeboot-docker-forwarding.service"
CHAIN = "KUBEBOOT-PODS"


class AllowForwarding(units.EnsureActive):
    """The unit has run, and its rules cover all these links, to which a switch to WireGuard adds some."""

    links: tuple[str, ...]

    def check(self, view: View, values: Values) -> Check:
        tables = [table for table in view.host.iptables() if table.name == "filter"]
        rules = (rule.split() for table in tables for rule in table.rules)
        words = {word for rule in rules if rule[0] == CHAIN for word in rule}
        if words and (missing := [link for link in self.links if link not in words]):
            return Drift(f"restart {self.unit}, which adds rules for {' and '.join(missing)}", "change")
        result = super().check(view, values)
        closed = [t.tool for t in tables if "DOCKER" in t.chains and f"FORWARD -j {CHAIN}" not in t.rules]
        if closed and isinstance(result, Ok):
            return Drift(f"restart {self.unit}: its rules are missing from {' and '.join(closed)}", "change")
        return result


def applies(spec: ClusterSpec, node: NodeSettings) -> bool:
    """Return whether this machine gets the rules. The links of other pod networks are unknown."""
    return node.is_node and (node.has_docker or bool(node.cri_socket)) and bool(providers.of(spec).links())


def steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for the script and its unit, whether or not Docker is running."""
    if not applies(spec, node):
        return ()
    links = tuple(link.replace("*", "+") for link in providers.of(spec).links())  # iptables' wildcard
    script = files.EnsureFile(
        id="runtime/forwarding-script",
        title="Install the script that allows pod traffic through Docker's firewall rules",
        on=node.name,
        path=SCRIPT,
        data=templating.template("firewall/docker-forwarding.sh.j2", links=links).encode(),
        mode=0o755,
    )
    unit = files.EnsureUnitFile(
        id="runtime/forwarding-unit",
        title="Write the service that allows pod traffic through Docker's firewall rules",
        on=node.name,
        path=f"/etc/systemd/system/{UNIT}",
        data=templating.template(f"systemd/{UNIT}.j2", script=SCRIPT).encode(),
        unit=UNIT,
    )
    active = AllowForwarding(
        id="runtime/forwarding",
        title="Allow pod traffic through Docker's firewall rules",
        on=node.name,
        requires=frozenset({script.id, unit.id, "runtime/service"}),
        links=links,
        unit=UNIT,
    )
    return (script, unit, active)
