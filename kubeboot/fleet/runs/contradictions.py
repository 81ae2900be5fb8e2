"""Settings of the listed machines that no cluster can have. They are refused before the first connection."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator

from kubeboot.config import endpoint, syntax
from kubeboot.config.problems import Problem
from kubeboot.config.rules import node
from kubeboot.config.spec import ClusterSpec
from kubeboot.inventory.model import Inventory, Machine


def find(spec: ClusterSpec, inventory: Inventory) -> Iterator[Problem]:
    """Yield the problems, with their paths in `hosts`. What a discovered machine claims stops no run."""
    nodes: dict[str, str] = {}
    for number, machine in enumerate(inventory.machines):
        if machine.is_discovered:
            continue
        if (first := nodes.setdefault(machine.name.lower(), machine.name)) != machine.name:
            yield Problem(("hosts", number, "name"), f"{machine.name} and {first} would be the same Node")
        for problem in _of_machine(spec, machine):
            path = ("hosts", number, *problem.path)
            yield dataclasses.replace(problem, path=path, message=f"{machine.name}: {problem.message}")


def _of_machine(spec: ClusterSpec, machine: Machine) -> Iterator[Problem]:
    yield from node.check_labels((), machine.node.labels)
    yield from node.check_taints((), machine.node.taints or ())
    if machine.address and syntax.parse_ip(machine.address) is None:
        yield Problem(("address",), f"`{machine.address}` is not an IP address", "put a name into ssh.host")
    virtual = syntax.parse_ip(endpoint.virtual_ip(spec))
    # A login through the virtual IP reaches the machine that holds it.
    login = None if endpoint.runs_keepalived(spec, machine.role) else machine.access.host
    if virtual and virtual == syntax.parse_ip(machine.address or login or ""):
        fix = "set loadBalancer.virtualIP.address to an address that no machine uses"
        yield Problem(("address",), f"its address {virtual} is also the virtual IP", fix)
