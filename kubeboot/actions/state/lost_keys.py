"""Finds a copy of each shared key that a machine has lost. A repair never creates one."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Mapping, Sequence

from kubeboot.actions.machine import cluster_access
from kubeboot.actions.state.holding import Holding
from kubeboot.components.credentials import shared_certs
from kubeboot.engine.edits import fingerprints
from kubeboot.pki import sealed

_ETCD_CA, _ETCD_CERTIFICATE, _ETCD_KEY = sealed.EXTERNAL_ETCD_FILES
Group = tuple[str, ...]
"""Files that belong together. The last one is irreplaceable, and the others can be derived from it."""


@dataclasses.dataclass(frozen=True)
class LostKeys:
    """`copies` are the files to install, by machine and name. `missing` has the paths that nobody has."""

    copies: Mapping[str, Mapping[str, bytes]] = dataclasses.field(default_factory=dict, repr=False)
    missing: Mapping[str, tuple[str, ...]] = dataclasses.field(default_factory=dict)


def find(machines: Sequence[Holding], dropped: Sequence[Holding] = ()) -> LostKeys:
    """Compare the machines of one cluster. The `dropped` ones may have keys that were rotated since."""
    copies: dict[str, dict[str, bytes]] = {}
    missing: dict[str, tuple[str, ...]] = {}
    for machine in machines:
        peers = [each for each in machines if each.role == machine.role]
        for group in _groups(machine, machines):
            if machine.keys.keys() >= {*group}:
                if completed := _complete_replacement(group, machine):
                    copies.setdefault(machine.name, {}).update(completed)
                continue
            files = _collect(group, machine, peers, [each for each in dropped if each.role == machine.role])
            if len(files) == len(group):
                copies.setdefault(machine.name, {}).update(files)
            elif not (_can_be_derived(group, machine, peers) or _can_be_issued(group, machines)):
                lost = (_path(machine, name) for name in group if name not in files)
                missing[machine.name] = (*missing.get(machine.name, ()), *lost)
    return LostKeys(copies, missing)


def _groups(machine: Holding, machines: Sequence[Holding]) -> Iterator[Group]:
    """The machine may also have lost the settings that say which files it needs."""
    peers = [each for each in machines if each.role == machine.role]
    if machine.role == "etcd" or not (machine.external or len(peers) < len(machines)):
        yield "etcd/ca.crt", "etcd/ca.key"
    if machine.role == "etcd":
        return
    yield from (("ca.crt", "ca.key"), ("front-proxy-ca.crt", "front-proxy-ca.key"), shared_certs.SA)
    if machine.external:
        yield from ((_ETCD_CA,), (_ETCD_CERTIFICATE, _ETCD_KEY))
    known = [each.settings.api_server.encrypt_secrets for each in peers if each.settings]
    if any(known or (_path(each, sealed.ENCRYPTION_CONFIG) in each.written for each in peers)):
        yield (sealed.ENCRYPTION_CONFIG,)


def _complete_replacement(group: Group, machine: Holding) -> Mapping[str, bytes]:
    """Return the pair, if a rotation was killed after writing its certificate, but before its key."""
    public, key = machine.keys[group[0]], machine.keys[group[-1]]
    own = [each for each in machine.rotated_keys if shared_certs.is_pair(public, each)]
    is_half_replaced = own and not shared_certs.is_pair(public, key)
    return {group[0]: public, group[-1]: own[0]} if is_half_replaced else {}


def _can_be_derived(group: Group, machine: Holding, peers: Sequence[Holding]) -> bool:
    """Several machines would each sign another certificate for the same key."""
    return group[-1] in machine.keys and (len(peers) == 1 or group == shared_certs.SA)


def _can_be_issued(group: Group, machines: Sequence[Holding]) -> bool:
    """The CA of kubeboot's own etcd machines can sign another client certificate."""
    return group[0] in sealed.EXTERNAL_ETCD_FILES and any(each.role == "etcd" for each in machines)


def _path(machine: Holding, name: str) -> str:
    return cluster_access.shared_file_paths(machine.external)[name]


def _collect(
    group: Group, machine: Holding, peers: Sequence[Holding], dropped: Sequence[Holding]
) -> Mapping[str, bytes]:
    """Return as much of the group as exists. During a rotation, a peer's may be one stage apart."""
    found = {name: machine.keys.get(name) or _find_copy(name, machine, peers, dropped) for name in group}
    files = {name: data for name, data in found.items() if data}
    if len(files) < len(group) or len(group) == 1 or shared_certs.is_pair(*files.values()):
        return files
    whole = ({name: each.keys[name] for name in group} for each in peers if each.keys.keys() >= {*group})
    return next(whole, {name: data for name, data in files.items() if name in machine.keys})


def _find_copy(name: str, machine: Holding, peers: Sequence[Holding], dropped: Sequence[Holding]) -> bytes:
    """Prefer the very file that the machine's journal has recorded."""
    path = _path(machine, name)
    recorded = {version.fingerprint for version in machine.written.get(path, ())}
    current = [each.keys[name] for each in peers if name in each.keys]
    others = (*(each.keys.get(name, b"") for each in dropped), *machine.rotated_keys)
    exact = (data for data in (*current, *others) if fingerprints.of_content(path, data) in recorded)
    return next(exact, current[0] if current else b"")
