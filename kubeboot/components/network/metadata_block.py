"""Routing rules that keep pods from the HTTP ports of a cloud's metadata service, which serves the user data.

They make its addresses unreachable, except for the machine itself and for other ports. Unlike netfilter's
rules, they survive a firewall's reload, and apply to Cilium's BPF host routing: its lookup names no protocol,
so it fails, and Cilium then leaves the packet to the kernel, whose lookup includes the port.
"""

from __future__ import annotations

import ipaddress
import shlex
from collections.abc import Mapping, Sequence

from kubeboot.base import templating
from kubeboot.config.spec import METADATA_ADDRESSES, ClusterSpec
from kubeboot.engine.step import Check, Drift, Ok, Part, Step, Target, View
from kubeboot.engine.undo import RemoveDir, RemovePath, RestoreUnit, Undo
from kubeboot.engine.values import Values
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.host.model import UNREACHABLE
from kubeboot.steps import files, units
from kubeboot.steps.node_service import SCRIPT_DIRECTORY

SCRIPT = f"{SCRIPT_DIRECTORY}/block-metadata"
UNIT = "kubeboot-metadata.service"
UNIT_FILE = f"{units.UNIT_DIRECTORY}/{UNIT}"
PRIORITY = 7
"""The exceptions precede this priority, and jump to the next one. Cilium's own rules begin at 9."""
REMOVAL: tuple[Undo, ...] = (
    RestoreUnit(UNIT, active=False, enabled=False),
    RemovePath(UNIT_FILE),
    RemovePath(SCRIPT),
)
USER_DATA_REMOVAL = (*REMOVAL, RemoveDir(SCRIPT_DIRECTORY))
_ALLOWED = ("17", "1", "58", "6 dport 1-79", "6 dport 81-442", "6 dport 444-65534")
"""UDP, ICMP, and TCP without 80 and 443. Older kernels reject a range that includes 65535."""


def addresses(spec: ClusterSpec) -> tuple[str, ...]:
    """Return the addresses to block, as `ip` prints them."""
    given = spec.networking.metadata_addresses or METADATA_ADDRESSES
    return tuple(str(ipaddress.ip_address(each)) for each in given)


def contents(blocked: Sequence[str]) -> Mapping[str, str]:
    """Return the script and its unit by path."""
    values = {"addresses": blocked, "priority": PRIORITY, "allowed": shlex.join(_ALLOWED)}
    return {
        SCRIPT: templating.template("firewall/block-metadata.sh.j2", **values),
        UNIT_FILE: templating.template(f"systemd/{UNIT}.j2", script=SCRIPT),
    }


class EnsureBlocked(Step):
    """The unit is enabled, and the kernel has its rules."""

    blocked: tuple[str, ...]
    part: Part | None = Part.PREREQUISITES

    def check(self, view: View, values: Values) -> Check:
        host = view.host
        batch_reads.prefetch(
            host,
            lambda: host.read(SCRIPT),
            lambda: host.read(UNIT_FILE),
            lambda: host.unit(UNIT),
            host.routing_rules,
        )
        if host.read(UNIT_FILE) is None:
            return Drift("keep pods from the HTTP ports of the metadata service")
        unit = host.unit(UNIT)
        has_files = all(host.read(path) == text.encode() for path, text in contents(self.blocked).items())
        if has_files and unit.enabled and unit.active == "active" and self._has_rules(host):
            return Ok()
        return Drift(f"update {UNIT} and its routing rules", "change")

    def _has_rules(self, host: HostView) -> bool:
        """A kernel without IPv6 lists no rule of that family, not even its own."""
        rules = host.routing_rules()
        has_ipv6 = any(rule.version == 6 for rule in rules)
        present = {rule.selector for rule in rules if (rule.priority, rule.table) == (PRIORITY, UNREACHABLE)}
        return present == {f"to {each}" for each in self.blocked if has_ipv6 or ":" not in each}

    def undo(self, view: View) -> Sequence[Undo]:
        """The files that the user data has written are kubeboot's too, so they are never restored."""
        return (*files.undo_new_parents(view, SCRIPT), *reversed(REMOVAL))

    def apply(self, target: Target, values: Values) -> None:
        """Reload the unit, because a restart would remove the rules for a moment."""
        for path, text in contents(self.blocked).items():
            target.host.write(path, text.encode())
        target.host.enable(UNIT)
        target.host.reload_or_restart(UNIT)


class RemoveBlock(Step):
    """The unit, its script and its rules do not exist."""

    part: Part | None = Part.PREREQUISITES

    def check(self, view: View, values: Values) -> Check:
        exists = any(view.host.stats((UNIT_FILE, SCRIPT)).values())
        return Drift("let pods reach the metadata service", "remove") if exists else Ok()

    def apply(self, target: Target, values: Values) -> None:
        units.remove_unit(target.host, UNIT)
        target.host.remove(SCRIPT)
