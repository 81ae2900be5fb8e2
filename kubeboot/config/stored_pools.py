"""Pools and placements as the cluster and its machines store them: without content, sources and commands.

Reading removes those too, so whoever can write them selects no file, variable or command of a workstation.
"""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Mapping
from typing import Any, TypeVar

import pydantic

from kubeboot.base import malformed
from kubeboot.config import syntax
from kubeboot.config.spec import NOT_STORED, ClusterSpec, MachineSettings, Placement, Pool

S = TypeVar("S", bound=MachineSettings)


def _stored(settings: S) -> S:
    source = {"content": NOT_STORED, "from_file": None, "from_env": None}
    changes: dict[str, Any] = {"files": tuple(file.model_copy(update=source) for file in settings.files)}
    if isinstance(settings, Pool) and settings.health_check:
        changes["health_check"] = NOT_STORED
    return settings.model_copy(update=changes)


def fields(settings: MachineSettings) -> dict[str, Any]:
    """Return a pool or a host's own settings, as they are stored and printed."""
    return _stored(settings).model_dump(mode="json", by_alias=True, exclude_defaults=True)


def _parse(model: type[S], data: object) -> S:
    return _stored(model.model_validate_json(json.dumps(data), by_alias=True, by_name=False))


def document(pools: Mapping[str, Pool]) -> dict[str, Any]:
    """Return the section `pools`."""
    return {name: fields(pool) for name, pool in sorted(pools.items())}


def parse(section: Mapping[str, Any]) -> dict[str, Pool]:
    """Parse the output of `document`. Raise one of `malformed.SYMPTOMS` for anything else."""
    return {name: _parse(Pool, section[name]) for name in _names(list(section.keys()))}


def _names(data: object) -> tuple[str, ...]:
    names = pydantic.TypeAdapter(tuple[str, ...]).validate_python(data)
    if any(map(syntax.check_pool_name, names)):
        raise ValueError("a pool's name is not valid")
    return names


def entry(placement: Placement) -> dict[str, Any]:
    """Return the fields of a host's entry. They never have its claims."""
    return {**({"pools": list(placement.listed)} if placement.listed else {}), **fields(placement.own)}


def parse_entry(data: Mapping[str, Any]) -> Placement:
    """Parse the output of `entry`. An empty one may have lost its fields to an earlier release."""
    own = _parse(MachineSettings, {name: value for name, value in data.items() if name != "pools"})
    return Placement(True, _names(data.get("pools", ())), own=own, is_complete=bool(data))


@dataclasses.dataclass(frozen=True)
class Record:
    """What a machine remembers: its placement and, for use without an API server, pools."""

    placement: Placement = dataclasses.field(default=Placement())
    pools: Mapping[str, Pool] = dataclasses.field(default_factory=dict)

    def encode(self) -> bytes:
        """Return the file. It has one line, which is read with the machine's facts."""
        own = self.placement
        data = {"isListed": own.is_listed, "entry": entry(own), "claimed": own.claimed, "files": own.kept}
        return f"{json.dumps({**data, 'pools': document(self.pools)}, sort_keys=True)}\n".encode()


def parse_record(text: str | bytes | None) -> Record:
    """Parse a machine's file. A damaged one counts as missing, so that a run writes it again."""
    try:
        data = json.loads(text or "")
        placement = dataclasses.replace(
            parse_entry(data["entry"]),
            is_listed=data["isListed"] is True,
            claimed=_names(data["claimed"]),
            kept=tuple(map(str, data["files"])),
            is_complete=False,
        )
        return Record(placement, parse(data["pools"]))
    except malformed.SYMPTOMS:
        return Record()


def with_recorded(spec: ClusterSpec, text: str | bytes | None) -> ClusterSpec:
    """Return a machine's copy of the settings with the pools in its record."""
    pools = parse_record(text).pools
    return spec.model_copy(update={"pools": dict(pools)}) if pools else spec
