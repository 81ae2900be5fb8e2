"""Adapts advice to the command that prints it, and to the machines on which the user must follow it.

Many commands share the same checks and steps, whose hints are written for `init` on the local machine.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from kubeboot.cli.node_commands import NODE_COMMANDS

FIELDS = {
    "--apiserver-advertise-address": "node.advertiseAddress",
    "--node-name": "node.name",
    "--cri-socket": "node.criSocket",
    "--apiserver-cert-extra-sans": "apiServer.certSANs",
    "--pod-network-cidr": "networking.podSubnet",
    "--service-cidr": "networking.serviceSubnet",
    "--network-policies": "networkPolicies.enforced",
    "--bundle": "artifacts.bundle",
}
"""A command that lacks one of these flags recommends its field instead."""
HOST_FIELDS = {
    "--apiserver-advertise-address": "hosts[].address",
    "--node-name": "hosts[].name",
    "--cri-socket": "hosts[].criSocket",
}
"""Over SSH, these replace the flags that describe the local machine."""
_IN_INVENTORY = {"hosts[].address": "`ip`", "hosts[].name": "the host's name"}
_OPTIONAL = (
    "--kubeconfig",
    "--token",
    "--no-drain",
    "--drain-timeout",
    "--workload-timeout",
    "--external-etcd",
    "--ignore-preflight-errors",
)
"""A command that lacks one of these flags leaves out the alternative that needs it."""

CLAUSES = r"(?=; |, or |\n)"
"""The places at which a hint's next step or alternative begins."""
_COMMAND = r"\b(?:kubeboot|kubeadm|kubectl) [^,:`]*$|`kubeboot .*` with $"
"""The text before a flag that belongs to a named command."""
_FLAG = r"(?<![\w`-])(--[a-z][a-z-]+)(?:[ =]([^\s,()]+)(?=\)?$))?"
"""A flag, and its value if the clause ends with it."""
_ON_MACHINE = "|".join(sorted(NODE_COMMANDS))
_RUN_THERE = (
    rf"sudo kubeboot (doctor|{_ON_MACHINE}|token|kubeconfig)"
    rf"|(?:run|repeat|see|use|with) `?kubeboot ({_ON_MACHINE})"
    rf"|kubeboot ({_ON_MACHINE})`? (?:on|shows|lists) "
)
_FROM_WORKSTATION = {"init": "up", "join": "up", "reset": "down", "upgrade node": "upgrade apply"}
_INSTALL = "copy kubeboot.pyz there, and run `sudo install -m755 kubeboot.pyz /usr/local/bin/kubeboot`"


class Advice:
    """The advice of one command, which has the given flags. Without a command, advice is unchanged."""

    def __init__(self, flags: Iterable[str] = (*FIELDS, *_OPTIONAL)) -> None:
        self._flags = frozenset(flags)
        self._fields = FIELDS
        self._lacks_kubeboot = False

    def note_remote_machine(self, *, has_kubeboot: bool) -> None:
        """Note a machine that the command has reached over SSH."""
        self._flags -= set(HOST_FIELDS)
        self._fields = FIELDS | HOST_FIELDS
        if not has_kubeboot:
            self._lacks_kubeboot = True

    def adapt(self, hint: str) -> str:
        """Return the hint without flags that this command lacks, and with a note if kubeboot is missing."""
        adapted = "".join(map(self._adapt_clause, re.split(CLAUSES, hint)))
        return adapted + _installation_note(adapted) if self._lacks_kubeboot else adapted

    def adapt_fixes(self, findings: str) -> str:
        """Adapt the hint in each `fix:` line."""
        return re.sub(r"(?m)(?<=^    fix: ).*", lambda fix: self.adapt(fix[0]), findings)

    def _adapt_clause(self, clause: str) -> str:
        for flag in reversed(list(re.finditer(_FLAG, clause))):
            before, after = clause[: flag.start()], clause[flag.end() :]
            if flag[1] in self._flags or re.search(_COMMAND, before):
                continue
            if flag[1] in _OPTIONAL and clause.startswith((", or ", "; or ")):
                return ""
            if field := self._fields.get(flag[1]):
                clause = before + _describe_field(field, flag[2]) + after
        return clause


def _describe_field(field: str, value: str | None) -> str:
    setting = f"`{field}: {value}`" if value else field
    inventory = f" (or {_IN_INVENTORY[field]} in the inventory)" if field in _IN_INVENTORY else ""
    return f"{setting} in the Cluster file{inventory}"


def _installation_note(hint: str) -> str:
    """Return what to do on a machine without kubeboot, unless the hint already offers a way over SSH."""
    offered = {
        local for local, remote in _FROM_WORKSTATION.items() if re.search(rf"kubeboot {remote}\b", hint)
    }
    needed = {"".join(names) for names in re.findall(_RUN_THERE, hint)} - offered
    if not needed:
        return ""
    has_equivalent = needed == {"doctor"} and not offered
    way = "run `kubeboot doctor` on this computer, which works over SSH" if has_equivalent else _INSTALL
    return f" (if that machine has no kubeboot, {way})"
