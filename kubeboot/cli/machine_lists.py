"""Reads the machines of an Ansible inventory, a Cluster file or a cluster, with their settings and logins."""

from __future__ import annotations

import functools
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from kubeboot.cli import config_flags, logins, preloading
from kubeboot.cli.cluster_sources import Kind, Trait
from kubeboot.cli.runtime import current_runtime
from kubeboot.config import layers
from kubeboot.config.problems import Origin
from kubeboot.inventory import model
from kubeboot.inventory.model import Inventory

if TYPE_CHECKING:
    from kubeboot.config.loader import LoadedConfig
    from kubeboot.fleet.access.login import LoginPrompter
    from kubeboot.fleet.discovery.from_cluster import StoredFleet


class MachineLists:
    """Reads each list once, when it is needed. `paths` are the Cluster files."""

    def __init__(self, ctx: click.Context, paths: Sequence[str], traits: Trait) -> None:
        self._ctx, self.paths, self._is_fleet = ctx, tuple(paths), Trait.API not in traits
        self._loaded: dict[Kind | None, LoadedConfig] = {}

    @functools.cached_property
    def prompter(self) -> LoginPrompter:
        return logins.create_prompter(self._ctx)

    def use_logins(self, inventory: Inventory, cluster: str) -> LoginPrompter:
        """Return the prompter, prepared for these machines of the named cluster."""
        logins.use_inventory(self._ctx, self.prompter, inventory.machines, cluster)
        return self.prompter

    def inventory(self, kind: Kind) -> Inventory:
        """Return all machines of this source."""
        if kind is Kind.INVENTORY:
            return self._ansible
        if kind is Kind.FROM:
            return self.stored.inventory
        loaded = next(iter(self._loaded.values()), None) or self.config(kind)
        return model.from_cluster_file(loaded.spec, ", ".join(loaded.sources), loaded.written_paths)

    def entry_points(self, kind: Kind) -> Inventory:
        """Like `inventory`, but return only the given control plane of --from, without contacting it."""
        if kind is not Kind.FROM:
            return self.inventory(kind)
        from kubeboot.fleet.discovery import from_cluster

        where = self._ctx.params["from"]
        return Inventory(where, (from_cluster.machine_at(where),))

    def config(self, kind: Kind | None) -> LoadedConfig:
        """Return the configuration for this source. Files and flags override an inventory's settings."""
        if kind is Kind.LOCAL or not (self._is_fleet or kind is Kind.INVENTORY):
            kind = None
        if kind not in self._loaded:
            settings = _settings(self.inventory(kind)) if kind in (Kind.INVENTORY, Kind.FROM) else ()
            if kind is Kind.FROM and self._has_complete_file():  # What it omits must not seem to be set.
                settings = [each for each in settings if each.path == ("clusterName",)]
            purpose = layers.CREATE if kind else layers.INSPECT
            path = self._ansible.source if kind is Kind.INVENTORY else ""
            loaded = self._loaded[kind] = config_flags.load_config(
                self._ctx, self.paths, purpose, inventory=settings, inventory_path=path
            )
            if kind in (Kind.INVENTORY, Kind.FROM) and loaded.spec.ssh.model_dump(exclude_defaults=True):
                current_runtime(self._ctx).warn(f"`ssh` applies only to `hosts`, and not to --{kind.value}")
        return self._loaded[kind]

    def _has_complete_file(self) -> bool:
        from kubeboot.config import loader

        documents = loader.read_each(self.paths, config_flags.reader(self._ctx))
        says = [fields["complete"] for _, fields in documents if "complete" in fields]
        return self._ctx.command.name in ("up", "plan") and says[-1:] == [True]

    @functools.cached_property
    def stored(self) -> StoredFleet:
        """What the cluster of --from stores about its machines."""
        from kubeboot.fleet.discovery import from_cluster

        with self.prompter.finding_cluster():
            stored = from_cluster.fetch(self._ctx.params["from"], self.prompter)
        self.prompter.trust_host_keys(stored.host_keys)
        self.use_logins(stored.inventory, stored.inventory.cluster["clusterName"])
        # A command for single machines checks a worker only when it logs in to it.
        is_partial = self._ctx.params.get("limit") or self._ctx.command.name in ("ssh", "cp")
        stored = from_cluster.confirm(stored, self.prompter, with_workers=not is_partial)
        for text in stored.left_out.values():
            current_runtime(self._ctx).say(f"warning: {text}")
        from_cluster.require_listed(stored, self.prompter)
        return stored

    @functools.cached_property
    def _ansible(self) -> Inventory:
        from kubeboot.inventory import ansible

        with ThreadPoolExecutor(1) as executor:
            reading = ansible.read_in_background(Path(self._ctx.params["inventory"]), executor)
            preloading.preload(self._ctx, reading.done)
            return reading.result()


def _settings(inventory: Inventory) -> list[layers.Setting]:
    from kubeboot.inventory.ansible import CLUSTER_VARIABLE

    origin = Origin(f"{inventory.source}: {CLUSTER_VARIABLE}")
    return [layers.Setting((name,), _with_tuples(value), origin) for name, value in inventory.cluster.items()]


def _with_tuples(value: Any) -> Any:  # noqa: ANN401 - YAML's
    """Convert lists to tuples, which is how configuration documents store them."""
    if isinstance(value, Mapping):
        return {key: _with_tuples(inner) for key, inner in value.items()}
    return tuple(map(_with_tuples, value)) if isinstance(value, list) else value
