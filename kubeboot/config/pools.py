"""Adds up the pools of one machine."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Mapping
from typing import Any

from kubeboot.config import derived
from kubeboot.config.node import NODE_ROLES, ROLES, PoolSettings, Role
from kubeboot.config.spec import ClusterSpec, MachineSettings, Placement, Pool

ALL = "all"
IMPLICIT = (ALL, *ROLES)
"""These pools always exist, and have their machines by themselves."""


def names(role: Role, placement: Placement) -> tuple[str, ...]:
    """Return a machine's pools, from the lowest precedence on. No claim is for an implicit pool."""
    of_role = next(name for name, each in ROLES.items() if each == role)
    chosen = (name for name in (*placement.claimed, *placement.listed) if name not in IMPLICIT)
    return (ALL, of_role, *reversed(dict.fromkeys(reversed([*chosen]))))


def resolve(spec: ClusterSpec, role: Role) -> PoolSettings:
    """Return what the pools and the host's own entry give the machine of `spec.placement`."""
    placement = spec.placement
    own = names(role, placement)
    pools: Mapping[str, Pool] = {name: spec.pools[name] for name in own if name in spec.pools}
    trusted = {*own[:2], *placement.listed} if placement.is_listed else set()
    layers: list[MachineSettings] = [*pools.values(), placement.own]
    files = {name: pool.files for name, pool in pools.items()}
    given = (*(file for name in pools if name in trusted for file in files[name]), *placement.own.files)
    found = PoolSettings(
        names=own,
        trusted=frozenset(trusted),
        sysctls={key: str(value) for each in layers for key, value in each.sysctls.items()},
        modules=tuple(dict.fromkeys(name for each in layers for name in each.modules)),
        packages=tuple(dict.fromkeys(name for each in layers for name in each.packages)),
        services=tuple(dict.fromkeys(name for each in layers for name in each.services)),
        files=tuple({file.path: file for file in given}.values()),
    )
    if role not in NODE_ROLES:
        return found
    kubelet = functools.reduce(derived.deep_merge, (each.kubelet for each in layers), dict[str, Any]())
    return dataclasses.replace(found, kubelet=kubelet)
