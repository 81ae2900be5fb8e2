"""The fields, flags, feature gates and names that the components of each Kubernetes minor version accept.

`.ci/components` extracts the data from the components' source, one file for each supported minor.
"""

from __future__ import annotations

import dataclasses
import functools
import json
from collections.abc import Mapping, Sequence
from typing import Any

from kubeboot.base import installation
from kubeboot.config import versions

Types = Mapping[str, Mapping[str, str]]
"""The fields of each Go type, by type name, with their types in Go notation."""


@dataclasses.dataclass(frozen=True)
class Gate:
    """A feature gate in one version; `needs` are gates that it depends on."""

    stage: str
    default: bool
    locked: bool = False
    needs: Sequence[str] = ()


@dataclasses.dataclass(frozen=True)
class Controller:
    """A controller of kube-controller-manager. `on` means that `--controllers=*` includes it."""

    aliases: Sequence[str]
    on: bool


@dataclasses.dataclass(frozen=True)
class Schema:
    """The settings that one version's components accept. `flags` has each flag's type, by component."""

    version: str
    types: Types
    defaults: Mapping[str, Mapping[str, Any]]
    gates: Mapping[str, Gate]
    flags: Mapping[str, Mapping[str, str]]
    controllers: Mapping[str, Controller]
    admission_plugins: tuple[str, ...]
    tls_versions: tuple[str, ...]
    tls_cipher_suites: tuple[str, ...]
    apis: Mapping[str, tuple[str, ...]]

    @property
    def minor(self) -> str:
        """The minor version as messages print it: `v1.37`."""
        return versions.minor_of(self.version)

    @property
    def previous_minor(self) -> str:
        """The previous minor version, as components write it: `1.36`."""
        major, minor = versions.numbers(self.minor)
        return f"{major}.{minor - 1}"

    def is_on(self, gate: str, chosen: Mapping[str, object]) -> bool:
        """Return whether a gate is enabled with these settings. A removed gate is always enabled."""
        known = self.gates.get(gate)
        if known is None or known.locked:
            return known is None or known.default
        group = {"ALPHA": "AllAlpha", "BETA": "AllBeta"}.get(known.stage, gate)
        return bool(chosen.get(gate, chosen.get(group, known.default)))


def for_version(version: str) -> Schema:
    """Return the schema of this version, or the default one if the version is not supported."""
    parsed = versions.parse(version)
    return for_minor(parsed.minor if parsed and versions.is_supported(parsed) else versions.DEFAULT)


@functools.cache
def for_minor(minor: int) -> Schema:
    """Return the schema of a supported minor version."""
    file = installation.PACKAGE / f"artifacts/components-1.{minor}.json"
    data: dict[str, Any] = json.loads(installation.read(file))
    fields: dict[str, Any] = {
        name: tuple(value) if isinstance(value, list) else value for name, value in data.items()
    }
    fields["gates"] = {name: Gate(**gate) for name, gate in data["gates"].items()}
    fields["controllers"] = {name: Controller(**entry) for name, entry in data["controllers"].items()}
    return Schema(**fields)


def other_schemas(schema: Schema) -> tuple[Schema, ...]:
    """Return the other supported schemas, newest first, to report which version has a field or flag."""
    return tuple(other for minor in reversed(versions.RELEASES) if (other := for_minor(minor)) is not schema)
