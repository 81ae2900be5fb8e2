"""Layers of a configuration: the upper one wins, mappings are merged, lists are replaced."""

from __future__ import annotations

import dataclasses
import datetime
from collections.abc import Iterable, Mapping
from typing import Any

from kubeboot.config.problems import FieldPath, Origin


@dataclasses.dataclass(frozen=True)
class Layer:
    """Part of a configuration, and the origin of each value."""

    data: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    origins: Mapping[FieldPath, Origin] = dataclasses.field(default_factory=dict)


@dataclasses.dataclass(frozen=True)
class Setting:
    """One value from a flag or an environment variable."""

    path: FieldPath
    value: Any
    origin: Origin


def from_settings(settings: Iterable[Setting]) -> Layer:
    """Build one layer from single values. Later values take precedence."""
    return merge(*map(_from_setting, settings))


def _from_setting(setting: Setting) -> Layer:
    data: Any = setting.value
    for part in reversed(setting.path):
        data = {part: data}
    return Layer(data, {setting.path: setting.origin})


def merge(*layers: Layer) -> Layer:
    """Merge layers into one. Later layers take precedence."""
    data: dict[str, Any] = {}
    origins: dict[FieldPath, Origin] = {}
    for layer in layers:
        _lay_over(data, origins, layer.data, ())
        origins.update(layer.origins)
    return Layer(data, origins)


def _lay_over(
    data: dict[str, Any], origins: dict[FieldPath, Origin], upper: Mapping[str, Any], at: FieldPath
) -> None:
    for key, value in upper.items():
        old, path = data.get(key), (*at, key)
        if isinstance(old, dict) and isinstance(value, dict):
            _lay_over(old, origins, value, path)
            continue
        if key in data:
            _forget(origins, old, path)
        data[key] = _copied(value)


def _forget(origins: dict[FieldPath, Origin], value: Any, at: FieldPath) -> None:  # noqa: ANN401
    """Drop the origins of a replaced value and of everything in it."""
    origins.pop(at, None)
    if isinstance(value, dict):
        for key, inner in value.items():
            _forget(origins, inner, (*at, key))
    elif isinstance(value, list | tuple):
        for number, inner in enumerate(value):
            _forget(origins, inner, (*at, number))


def _copied(value: Any) -> Any:  # noqa: ANN401 - not validated yet
    """Return the value with copies of its mappings, so that other layers can be merged into them."""
    return {key: _copied(inner) for key, inner in value.items()} if isinstance(value, dict) else value


# The purposes for which commands read their configuration.


@dataclasses.dataclass(frozen=True)
class Purpose:
    """How a command reads its configuration.

    `ignored_kinds`: kubeadm documents for other commands, which are ignored with a warning.
    `joins_cluster`: the cluster exists, and its settings apply instead of the defaults.
    `cluster_may_exist`: the cluster may exist; conflicts with defaults are errors only if it does not.
    `include_files`: include the contents of files that the configuration refers to.
    `reads_secrets`: read the files and variables with the content of the machines' files.
    `omits_unsupported_version`: such a Kubernetes version is left out with a warning.
    `local_artifacts`: the paths of bundles and lock files are on this machine.
    `keeps_problems`: the problems are returned with the readable rest of the settings, instead of raised.
    """

    ignored_kinds: frozenset[str] = frozenset()
    joins_cluster: bool = False
    cluster_may_exist: bool = False
    include_files: bool = True
    reads_secrets: bool = False
    omits_unsupported_version: bool = False
    local_artifacts: bool = True
    keeps_problems: bool = False


INSPECT = Purpose(reads_secrets=True)
"""For commands that only read: doctor, preflight."""
VALIDATE = Purpose(cluster_may_exist=True, keeps_problems=True)
"""For `config validate`, which adds further problems."""
PRINT = Purpose(include_files=False)
"""For printing the configuration as it was written."""
MIGRATE = Purpose(include_files=False, omits_unsupported_version=True)
"""For `config migrate`, whose input is often older than the supported versions."""
CREATE = Purpose(ignored_kinds=frozenset({"JoinConfiguration"}), cluster_may_exist=True, reads_secrets=True)
"""For `init` and `up`."""
USER_DATA = Purpose(ignored_kinds=frozenset({"JoinConfiguration"}), local_artifacts=False)
"""For `cloud-init`."""
JOIN = Purpose(ignored_kinds=frozenset({"InitConfiguration"}), joins_cluster=True, reads_secrets=True)
"""For `join`."""
ETCD_MACHINE = Purpose(
    ignored_kinds=frozenset({"InitConfiguration", "JoinConfiguration"}),
    joins_cluster=True,
    reads_secrets=True,
)
"""For dedicated etcd machines, to which the cluster's address ranges do not apply."""


# Settings that apply to one run rather than to the cluster. kubeadm's documents can contain them.


@dataclasses.dataclass(frozen=True)
class ConfiguredSecret:
    """A secret from a configuration file; its repr is `***`."""

    value: str

    def __repr__(self) -> str:
        return "***"


@dataclasses.dataclass(frozen=True)
class RunSettings:
    """Settings of one run. None or empty means not set. A `token_ttl` of zero means no expiry."""

    token: ConfiguredSecret | None = None
    token_ttl: datetime.timedelta | None = None
    skip_phases: tuple[str, ...] = ()
    ignore_preflight_errors: tuple[str, ...] = ()
    dry_run: bool = False
    endpoint: str | None = None
    ca_pins: tuple[str, ...] = ()
    control_plane: bool = False
    certificate_key: ConfiguredSecret | None = None
    discovery_timeout: datetime.timedelta | None = None

    def merged_over(self, lower: RunSettings) -> RunSettings:
        """Merge these settings over the lower ones. The lists of phases and errors to skip are joined."""
        merged = {f.name: getattr(self, f.name) or getattr(lower, f.name) for f in dataclasses.fields(self)}
        for name in ("skip_phases", "ignore_preflight_errors"):
            merged[name] = tuple(dict.fromkeys((*getattr(lower, name), *getattr(self, name))))
        for name in ("token_ttl", "discovery_timeout"):  # zero is a value
            merged[name] = getattr(lower if getattr(self, name) is None else self, name)
        return RunSettings(**merged)
