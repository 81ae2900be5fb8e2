"""Settings of the listed machines that no cluster can have. They are refused before the first connection."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator

from kubeboot.base import errors
from kubeboot.config import endpoint, pools, syntax
from kubeboot.config.problems import Problem
from kubeboot.config.rules import node, pool_members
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
        yield from (_of_host(number, machine, problem) for problem in _of_machine(spec, machine))
    yield from _pools_as_names(spec, inventory)


def _of_host(number: int, machine: Machine, problem: Problem) -> Problem:
    path = ("hosts", number, *problem.path)
    return dataclasses.replace(problem, path=path, message=f"{machine.name}: {problem.message}")


def _pools_as_names(spec: ClusterSpec, inventory: Inventory) -> Iterator[Problem]:
    for number, machine in enumerate(inventory.machines):
        if machine.name in spec.pools and machine.name not in pools.IMPLICIT and machine.placement.is_listed:
            message = "a pool has the same name, so a selection of machines could not tell them apart"
            yield _of_host(number, machine, Problem(("name",), message, "rename the pool"))


def unknown_pools(spec: ClusterSpec, inventory: Inventory) -> Iterator[Problem]:
    """Yield the pools of listed machines that the settings lack. A stored entry may name a removed pool."""
    for number, machine in enumerate(() if inventory.is_from_cluster else inventory.machines):
        for problem in pool_members.check_known(("pools",), machine.placement.listed, spec.pools):
            yield _of_host(number, machine, problem)


def require_pools(spec: ClusterSpec, inventory: Inventory) -> None:
    """Raise ConfigInvalid unless the machines fit the pools. `spec` includes the stored ones."""
    for problem in (*unknown_pools(spec, inventory), *_pools_as_names(spec, inventory)):
        raise errors.ConfigInvalid(problem.message, hint=str(problem.fix), reason="KB_POOL")


def _of_machine(spec: ClusterSpec, machine: Machine) -> Iterator[Problem]:
    yield from node.check_labels((), machine.node.labels)
    yield from node.check_taints((), machine.node.taints or ())
    yield from pool_members.check_chosen(machine.placement.listed)
    if machine.address and syntax.parse_ip(machine.address) is None:
        yield Problem(("address",), f"`{machine.address}` is not an IP address", "put a name into ssh.host")
    virtual = syntax.parse_ip(endpoint.virtual_ip(spec))
    # A login through the virtual IP reaches the machine that holds it.
    login = None if endpoint.runs_keepalived(spec, machine.role) else machine.access.host
    if virtual and virtual == syntax.parse_ip(machine.address or login or ""):
        fix = "set loadBalancer.virtualIP.address to an address that no machine uses"
        yield Problem(("address",), f"its address {virtual} is also the virtual IP", fix)
