"""Turns SSH addresses into the `hosts` of a Cluster file, by asking each machine for its name."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from typing import TypeVar

from kubeboot.base import errors
from kubeboot.cluster.setup import endpoint_network
from kubeboot.config import endpoint
from kubeboot.config.spec import ClusterSpec, HostEntry
from kubeboot.fleet.access import api_address, connect, login
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.host.model import machine_addresses
from kubeboot.host.ssh.host import SshHost
from kubeboot.inventory import model
from kubeboot.inventory.model import Machine
from kubeboot.kube.objects import own_node
from kubeboot.plans import node_settings

T = TypeVar("T", HostEntry, ConnectedMachine)
_GIVE_ONCE = "give each machine once; to run workloads on control planes too, add --single"


def require_distinct(given: Sequence[HostEntry]) -> None:
    """Raise ConfigInvalid if an address is given twice. Each entry has its address as its name."""
    if same := _duplicates(given, lambda entry: (str(entry.ssh.host).lower(), entry.ssh.port)):
        raise _invalid(f"the machine {same[0].name} is given twice", _GIVE_ONCE)


def examine(machines: Sequence[Machine], opener: login.OpenHost) -> tuple[ConnectedMachine, ...]:
    """Read the facts of all machines. Raise unless all are reachable, and no two are the same machine."""
    with _connect(machines, opener) as connected:
        return connected


@contextlib.contextmanager
def _connect(machines: Sequence[Machine], opener: login.OpenHost) -> Iterator[tuple[ConnectedMachine, ...]]:
    with connect.connect_all(machines, lambda event: None, opener) as connected:
        if connected.failures:
            raise _login_error(connected.failures)
        if same := _duplicates(connected.machines, _identity):
            raise _invalid(f"{_names(same)} are the same machine, {same[0].facts.hostname}", _GIVE_ONCE)
        yield connected.machines


def with_hosts(spec: ClusterSpec, given: Sequence[HostEntry], opener: login.OpenHost) -> ClusterSpec:
    """Return the spec with these machines under their own names. Raise ConfigInvalid for equal names.

    The control planes of a new cluster without workers run workloads.
    """
    given = [spec.ssh.apply(entry) for entry in given]
    listed = [model.from_host(entry, {}) for entry in given]
    with _connect(listed, opener) as machines:
        addresses = [_node_address(spec, machine) for machine in machines]
    if same := _duplicates(machines, _node_name):
        raise _invalid(
            f"{_names(same)} have the same host name, {_node_name(same[0])}, but each Node needs its own",
            _rename_hint(min(reversed(same), key=lambda machine: machine.facts.joined)),
        )
    hosts = tuple(
        entry.model_copy(update={"name": _node_name(machine), "address": address})
        for entry, machine, address in zip(given, machines, addresses, strict=True)
    )
    is_decided = "single" in spec.model_fields_set or any(machine.facts.joined for machine in machines)
    if not is_decided and all(entry.role != "worker" for entry in given):
        spec = spec.model_copy(update={"single": True})
    return spec.model_copy(update={"hosts": hosts})


def _identity(machine: ConnectedMachine) -> Hashable:
    """The machine ID is not enough, because clones share it."""
    return machine.facts.machine_id, machine.facts.hostname, frozenset(machine_addresses(machine.facts))


def _node_name(machine: ConnectedMachine) -> str:
    facts = machine.facts
    try:
        existing = own_node.certified_name(facts) if facts.joined else None
        return existing or node_settings.valid_node_name(facts.hostname)
    except errors.KubebootError:
        message = f"the host name of {machine.name}, `{facts.hostname}`, is not a valid Node name"
        raise _invalid(message, _rename_hint(machine)) from None


def _node_address(spec: ClusterSpec, machine: ConnectedMachine) -> str | None:
    """Return the SSH address if a new Node can use it. Behind NAT, the machine does not have that address.

    The endpoint's network is preferred to that of the default route. The run then finds the address itself.
    """
    if machine.facts.joined:
        return None
    is_ipv6, dialled = ":" in spec.networking.service_ranges[0], _ssh_addresses(machine)
    usable = (own for own in machine_addresses(machine.facts) if (":" in own) == is_ipv6)
    address = next((own for own in usable if own in dialled and own != endpoint.virtual_ip(spec)), None)
    is_default = address == machine.facts.default_route(6 if is_ipv6 else 4)[1]
    return (
        None if is_default and endpoint_network.find_address(spec, machine.host, machine.facts) else address
    )


def _ssh_addresses(machine: ConnectedMachine) -> set[str]:
    host = api_address.ssh_host(machine)
    if not isinstance(machine.host, SshHost):
        return {host}
    try:
        return {str(found[4][0]) for found in socket.getaddrinfo(host, None)}
    except (OSError, UnicodeError):  # Only a jump host may know the name.
        return set()


def _login_error(failures: Mapping[str, errors.KubebootError]) -> errors.KubebootError:
    """Return the first error, extended by the messages of the others."""
    first = next(iter(failures.values()))
    lines = [e.message if name in e.message else f"{name}: {e.message}" for name, e in failures.items()]
    first.message = "\n  ".join((f"{lines[0]}; nothing was changed", *lines[1:]))
    return first


def _duplicates(items: Iterable[T], key: Callable[[T], Hashable]) -> list[T]:
    """Return the first group of items that share a key."""
    groups: dict[Hashable, list[T]] = {}
    for item in items:
        groups.setdefault(key(item), []).append(item)
    return next((group for group in groups.values() if len(group) > 1), [])


def _names(machines: Iterable[ConnectedMachine]) -> str:
    return " and ".join(machine.name for machine in machines)


def _rename_hint(machine: ConnectedMachine) -> str:
    return f"run `sudo hostnamectl set-hostname NAME` on {machine.name}, then run the same command again"


def _invalid(message: str, hint: str) -> errors.ConfigInvalid:
    return errors.ConfigInvalid(f"{message}; nothing was changed", hint=hint, reason="KB_INVENTORY")
