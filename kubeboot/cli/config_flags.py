"""Cluster and run settings from flags, merged with configuration files and the environment."""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, TypedDict

import click
from click.core import ParameterSource

from kubeboot.base import errors
from kubeboot.cli import package_offer
from kubeboot.cli.options import SpecOption
from kubeboot.cli.runtime import current_runtime
from kubeboot.config.layers import INSPECT, Purpose

if TYPE_CHECKING:
    from kubeboot.cluster.options import PackageOffer
    from kubeboot.config.layers import RunSettings, Setting
    from kubeboot.config.loader import LoadedConfig, Read


def load_config(
    ctx: click.Context,
    files: Sequence[str],
    purpose: Purpose = INSPECT,
    *,
    default_file: bool = True,
    extra_flags: Sequence[Setting] = (),
    inventory: Sequence[Setting] = (),
    inventory_path: str = "",
) -> LoadedConfig:
    """Load the configuration from all its sources, and print its warnings.

    With `default_file`, the file in /etc is one of the sources. `extra_flags` are treated like flags.
    `inventory` holds the settings of an inventory, which override only the file in /etc.
    """
    from kubeboot.cli import unasked_files
    from kubeboot.config import file_sources, loader
    from kubeboot.config.kubeadm import combine

    runtime = current_runtime(ctx)
    if default_file and str(loader.DEFAULT_FILE) not in files:
        unasked_files.require_harmless(str(loader.DEFAULT_FILE), reader(ctx))
    flags, environment = _settings(ctx)
    sources = loader.Sources(
        default=loader.DEFAULT_FILE if default_file else None,
        inventory=inventory,
        inventory_path=inventory_path,
        environment=environment,
        files=files,
        flags=[*flags, *extra_flags],
        read=reader(ctx),
    )
    loaded = loader.load(sources, purpose)
    for secret in file_sources.secrets(loaded.spec):
        runtime.redactor.add_secret(secret)
    if loaded.problems:
        return loaded
    for warning in loaded.warnings:
        runtime.warn(warning)
    if loaded.implies_flannel and purpose.cluster_may_exist:
        runtime.say(f"note: {combine.FLANNEL_NOTE}")
    if purpose.local_artifacts and (loaded.spec.artifacts.is_offline or loaded.spec.artifacts.locked):
        from kubeboot.artifacts import sources as artifact_sources

        return dataclasses.replace(loaded, spec=artifact_sources.with_available_patch(loaded.spec))
    return loaded


def require_own_cluster(loaded: LoadedConfig) -> None:
    """Raise Occupied if `clusterID` is set, and this machine is not in that cluster."""
    if loaded.spec.cluster_id:
        from kubeboot.cluster.machine import named_cluster

        found = named_cluster.read_this_machine()
        named_cluster.require_configured(loaded.spec, found, may_create=loaded.may_create)


def reader(ctx: click.Context) -> Read:
    """Return the function with which this invocation reads its configuration files."""
    from kubeboot.config import loader

    read: Read = ctx.meta.setdefault(__name__, loader.reader(getattr(sys.stdin, "buffer", None)))
    return read


def _settings(ctx: click.Context) -> tuple[list[Setting], list[Setting]]:
    """Return the settings from flags and from KUBEBOOT_* variables. --config files override the variables."""
    from kubeboot.config import workstation_paths
    from kubeboot.config.kubeadm.flags import convert_value

    flags: list[Setting] = []
    environment: list[Setting] = []
    for option in ctx.command.params:
        if not isinstance(option, SpecOption) or option.name is None:
            continue
        value, source = ctx.params[option.name], ctx.get_parameter_source(option.name)
        if value is None or (value := convert_value(option.field, value)) is None:
            continue
        if option.local_path and value:
            value = workstation_paths.absolute(str(value))
        if source is ParameterSource.COMMANDLINE:
            flags.append(flag_setting(option.field, value, f"--{option.name.replace('_', '-')}"))
        elif source is ParameterSource.ENVIRONMENT:
            environment.append(flag_setting(option.field, value, f"KUBEBOOT_{option.name.upper()}"))
    return flags, environment


def flag_setting(path: tuple[str | int, ...], value: object, source: str) -> Setting:
    """Return a configuration setting that records the flag or variable that it comes from."""
    from kubeboot.config.layers import Setting
    from kubeboot.config.problems import Origin

    return Setting(path, value, Origin(source, field=source, command_line=True))


class RunFields(TypedDict):
    """The option fields that are shared by all commands that run a plan."""

    skip: frozenset[str]
    ignore_preflight: frozenset[str]
    install_packages: bool
    offer_packages: PackageOffer | None
    health_check: str
    dry_run: bool


def run_fields(ctx: click.Context, configured: RunSettings) -> RunFields:
    """Merge the flags of `options.run_options` with the run settings of the configuration."""
    params = ctx.params
    dry_run = params["dry_run"] or configured.dry_run
    ignored = (*params["ignore_preflight_errors"], *configured.ignore_preflight_errors)
    return RunFields(
        skip=skipped_phases((*params["skip_phases"], *configured.skip_phases)),
        ignore_preflight=frozenset(ignored),
        install_packages=params["install_packages"],
        offer_packages=package_offer.create(ctx, dry_run=dry_run),
        health_check=params["health_check"] or "",
        dry_run=dry_run,
    )


def skipped_phases(names: tuple[str, ...]) -> frozenset[str]:
    """Return the phases to skip under kubeboot's names. Raise UsageProblem for an unknown phase."""
    if not names:
        return frozenset()
    from kubeboot.components.cluster import addons
    from kubeboot.config import phases as config_phases

    resolved, problems = config_phases.resolve(names, addons.PHASES)
    if problems:
        raise errors.UsageProblem(
            "; ".join(problem.message for problem in problems),
            hint="; ".join(str(problem.fix or "") for problem in problems),
        )
    return resolved
