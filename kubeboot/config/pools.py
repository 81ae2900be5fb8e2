"""Adds up the pools of one machine."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Container, Iterable, Mapping
from typing import Any

from kubeboot.config import derived
from kubeboot.config.node import NODE_ROLES, ROLES, PoolSettings, Role
from kubeboot.config.spec import ClusterSpec, MachineFile, MachineSettings, Placement, Pool
from kubeboot.config.syntax import unit_name
from kubeboot.config.sysctls import canonical

ALL = "all"
IMPLICIT = (ALL, *ROLES)
"""These pools always exist, and have their machines by themselves."""


def names(role: Role, placement: Placement) -> tuple[str, ...]:
    """Return a machine's pools, from the lowest precedence on. No claim is for an implicit pool."""
    of_role = next(name for name, each in ROLES.items() if each == role)
    chosen = (name for name in (*placement.claimed, *placement.listed) if name not in IMPLICIT)
    return (ALL, of_role, *reversed(dict.fromkeys(reversed([*chosen]))))


def as_recorded(placement: Placement, role: Role) -> Placement:
    """Return what a machine's own record is worth: only a server's shows that the user has listed it."""
    if role in ("control_plane", "etcd"):  # These have keys with which they could change any list.
        return placement
    return Placement(claimed=names(role, placement)[2:], own=placement.own, kept=placement.kept)


def over_recorded(given: Placement, recorded: Placement, role: Role) -> Placement:
    """Return a machine's placement. What a run does not say about it stays as the machine has recorded."""
    if given.is_complete:
        return given
    recorded = as_recorded(recorded, role)
    named = given if given.listed or given.claimed else recorded
    is_listed = given.is_listed or recorded.is_listed
    return dataclasses.replace(recorded, is_listed=is_listed, listed=named.listed, claimed=named.claimed)


def _files(layers: Iterable[tuple[MachineSettings, bool]], kept: Container[str]) -> dict[str, MachineFile]:
    """Add up the files of settings, each with whether the user's list gives them to the machine."""
    found: dict[str, MachineFile] = {}
    for settings, is_trusted in layers:
        for file in settings.files:
            if is_trusted and file.has_source:
                found[file.path] = file
            elif is_trusted or (file.path in kept and file.path not in found):
                sources = dict.fromkeys(("content", "from_file", "from_env"))
                found[file.path] = file.model_copy(update=sources)
    return found


def resolve(spec: ClusterSpec, role: Role) -> PoolSettings:
    """Return what the pools and the host's own entry give the machine of `spec.placement`."""
    placement = spec.placement
    own = names(role, placement)
    pools: Mapping[str, Pool] = {name: spec.pools[name] for name in own if name in spec.pools}
    trusted = {*own[:2], *placement.listed} if placement.is_listed else set()
    layers: list[MachineSettings] = [*pools.values(), placement.own]
    trust = (*(name in trusted for name in pools), placement.is_listed)
    files = _files(zip(layers, trust, strict=True), placement.kept)
    found = PoolSettings(
        names=own,
        trusted=frozenset(trusted),
        sysctls={
            canonical(key): str(value).strip() for each in layers for key, value in each.sysctls.items()
        },
        modules=tuple(dict.fromkeys(name.replace("-", "_") for each in layers for name in each.modules)),
        packages=tuple(dict.fromkeys(name for each in layers for name in each.packages)),
        services=tuple(dict.fromkeys(unit_name(name) for each in layers for name in each.services)),
        files=tuple(files.values()),
        withheld=tuple(dict.fromkeys(f.path for each in layers for f in each.files if f.path not in files)),
    )
    if role not in NODE_ROLES:
        return found
    kubelet = functools.reduce(derived.deep_merge, (each.kubelet for each in layers), dict[str, Any]())
    return dataclasses.replace(found, kubelet=kubelet)
