"""The machines, settings and logins of a fleet command, for the cluster that the resolver has chosen."""

from __future__ import annotations

import dataclasses
import functools
import platform
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import errors, printable
from kubeboot.base.quoting import arg
from kubeboot.cli import cluster_files, config_flags, package_offer, prompt
from kubeboot.cli.cluster_files import SavedFiles
from kubeboot.cli.cluster_resolver import Resolver
from kubeboot.cli.cluster_sources import Kind, Trait
from kubeboot.cli.options import read_workload_options
from kubeboot.cli.runtime import Examined, Runtime, current_runtime
from kubeboot.fleet.options import FleetOptions
from kubeboot.host.local import LocalView
from kubeboot.inventory import model
from kubeboot.inventory.model import Access, Inventory, Machine

if TYPE_CHECKING:
    from kubeboot.config.loader import LoadedConfig
    from kubeboot.fleet.access.login import LoginPrompter
    from kubeboot.host.api import HostTarget

_ONLY_SERVERS = ("create", "kubeconfig", "print")
"""The commands that log in to no worker: `backup create`, `kubeconfig` and `config print`."""


@dataclasses.dataclass(frozen=True)
class Fleet:
    """The selected fleet. `is_local`: nothing lists machines, so it consists of this control plane."""

    options: FleetOptions
    prompter: LoginPrompter
    files: SavedFiles
    is_local: bool = False
    flags: str = ""
    """The options with which another command selects the same machines."""


def select(ctx: click.Context, only: Callable[[Inventory], Sequence[Machine]] | None = None) -> Fleet:
    """Return the fleet of a command, after comparing its cluster with everything else that names one.

    `only` returns the machines to compare, for a command that needs no existing control plane.
    """
    resolver, runtime = Resolver(ctx, LocalView()), current_runtime(ctx)
    kind, lists = resolver.kind, resolver.lists
    loaded, files = load_config(resolver), SavedFiles(runtime, resolver.files)
    if kind is None:
        raise _no_machines()
    if kind is Kind.LOCAL:
        runtime.examined = lambda: Examined(loaded.spec)
        if only is None:
            resolver.verify_local()
        options = dataclasses.replace(_local_options(ctx, loaded), before_changes=files.before_changes)
        return Fleet(options, lists.prompter, files, is_local=True)
    inventory = lists.inventory(kind)
    prompter = lists.use_logins(inventory, loaded.spec.cluster_name)
    runtime.examined = lambda: Examined(loaded.spec, (inventory, prompter))
    if ctx.command.name in ("up", "plan", "adopt"):
        _report_without_role(runtime, inventory)
        _report_kubespray(runtime, inventory, loaded)
    options = options_for(ctx, inventory, loaded)
    resolver.verify_lists(inventory, is_new=only is not None and Trait.CREATES in resolver.traits)
    if only is None:
        if not (options.limit or ctx.command.name in _ONLY_SERVERS):
            prompter.expect(inventory.machines)
        resolver.verify_inventory(inventory)
    elif machines := only(inventory):
        prompter.expect(machines)
        resolver.verify_machines(machines)
    catalogs = lists.stored.catalogs if kind is Kind.FROM else {}

    def before_creation(lead: HostTarget, cluster_id: str) -> None:
        resolver.before_creation(lead, cluster_id)
        files.before_creation()

    options = dataclasses.replace(
        options,
        catalogs=catalogs,
        before_creation=before_creation,
        before_changes=files.before_changes,
        after_removal=functools.partial(resolver.remember_removal, inventory),
    )
    return Fleet(options, prompter, files, flags=resolver.flags)


def load_config(resolver: Resolver) -> LoadedConfig:
    """Return the configuration, with the `clusterID` that a new cluster must be a successor of."""
    loaded = resolver.lists.config(resolver.kind)
    if loaded.spec.cluster_id == resolver.saved_id:
        return loaded
    return dataclasses.replace(loaded, spec=loaded.spec.model_copy(update={"cluster_id": resolver.saved_id}))


def _no_machines() -> errors.UsageProblem:
    hint = (
        "pass a Cluster file with --config FILE, or an Ansible inventory with -i PATH; "
        "`kubeboot up --control-plane USER@HOST --worker USER@HOST` creates a cluster and its file"
    )
    if path := cluster_files.find_in_directory():
        hint = f"if you mean the cluster in this directory, pass --config {arg(path, own=True)}"
    message = "no machines were specified: there is no --inventory, and the configuration lists no `hosts`"
    return errors.UsageProblem(message, hint=hint)


def _local_options(ctx: click.Context, loaded: LoadedConfig) -> FleetOptions:
    machine = Machine(platform.node().lower(), frozenset({"control_plane"}), Access(local=True))
    ignored = frozenset(ctx.params.get("ignore_preflight_errors", ()))
    local = FleetOptions(loaded.spec, Inventory("this machine", (machine,)), ignore_preflight=ignored)
    return _with_limits(local, ctx.params)


def _with_limits(options: FleetOptions, params: Mapping[str, Any]) -> FleetOptions:
    seconds = params["drain_timeout"].total_seconds() if "drain_timeout" in params else options.drain_seconds
    return dataclasses.replace(options, drain_seconds=seconds, workloads=read_workload_options(params))


def options_for(ctx: click.Context, inventory: Inventory, loaded: LoadedConfig) -> FleetOptions:
    """Combine the machines, their configuration and the flags of a run."""
    params, runtime = ctx.params, current_runtime(ctx)
    yes = params.get("yes", False)
    only_reads = params.get("dry_run", True) or loaded.run.dry_run  # Every changing command has --dry-run.
    options = FleetOptions(
        spec=loaded.spec,
        default_conflicts=loaded.default_conflicts,
        inventory=inventory,
        limit=params.get("limit", ()),
        requests_dry_run=loaded.run.dry_run,
        removable=frozenset(params.get("remove", ())),
        confirm_reset=functools.cache(functools.partial(_confirm_removal, runtime, yes)),
        confirm_ipv6=lambda cluster: _agrees(runtime, f"add IPv6 to {cluster} permanently?", yes=yes),
        confirm_upgrade=lambda cluster, source, target: _agrees(
            runtime, f"upgrade {cluster} from {source} to {target}, and restart its components?", yes=yes
        ),
        confirm_deletion=prompt.deletion_prompt(runtime, yes=yes),
        confirm_start=_start_prompt(runtime, params.get("start_without") or ""),
        keys_from=tuple(filter(None, map(str.strip, (params.get("keys_from") or "").split(",")))),
        skip=config_flags.skipped_phases((*params.get("skip_phases", ()), *loaded.run.skip_phases)),
        install_packages=params.get("install_packages", False),
        offer_packages=package_offer.create(ctx, dry_run=only_reads, machines=len(inventory.machines)),
        ignore_preflight=frozenset(params.get("ignore_preflight_errors", ())),
        force_unmount=params.get("force_unmount", False),
    )
    return _with_limits(options, params)


def _report_without_role(runtime: Runtime, inventory: Inventory) -> None:
    """An inventory may list a whole site, so other hosts are a warning only if they seem to be workers."""
    if not inventory.without_role:
        return
    text = f"these hosts have no role, and are ignored: {model.describe_without_role(inventory)}"
    has_workers = any("worker" in machine.roles for machine in inventory.machines)
    if has_workers and inventory.without_role.keys().isdisjoint(inventory.groups.get("k8s_cluster", ())):
        runtime.say(f"note: {text}")
    else:
        runtime.warn(f"{text}; {model.role_advice(inventory)}")


def _report_kubespray(runtime: Runtime, inventory: Inventory, loaded: LoadedConfig) -> None:
    from kubeboot.fleet.runs import kubespray_settings

    warning = runtime.stderr.paint("warn", "warning:")
    translated = tuple(kubespray_settings.describe(inventory, loaded.spec))
    for headline, lines in (
        ("note: these kubespray variables are applied when the cluster is created:", translated),
        (
            f"{warning} these variables are ignored; put cluster settings in kubeboot_cluster:",
            inventory.ignored,
        ),
    ):
        for line in (headline, *(f"  {each}" for each in lines)) if lines else ():
            runtime.say(line)
    if inventory.ignored_defaults:
        names = (
            f": {', '.join(inventory.ignored_defaults)}" if runtime.settings.verbose else "; -v lists them"
        )
        runtime.say(f"note: kubespray's defaults and the variables of disabled features are ignored{names}")


def _agrees(runtime: Runtime, question: str, *, yes: bool) -> bool:
    """Return the answer to a question. Without --yes and without a terminal, it is no."""
    return yes or (prompt.is_interactive(runtime) and prompt.agrees(runtime, question))


def _confirm_removal(
    runtime: Runtime, yes: bool, names: tuple[str, ...], cluster: str, is_many: bool
) -> bool:
    pronoun = "it" if len(names) == 1 else "them"
    question = f"drain and reset {', '.join(names)}, and remove {pronoun} from {cluster}?"
    return not (yes and is_many) and _agrees(runtime, question, yes=yes)


def _start_prompt(runtime: Runtime, accepted: str) -> Callable[[tuple[str, ...], str], bool]:
    """Return a prompt that confirms starting etcd without some members. --yes does not answer it."""

    def ask(names: tuple[str, ...], risk: str) -> bool:
        if {*names} <= {name.strip() for name in accepted.split(",")}:
            return True
        question = printable.lines(risk, f"start etcd without {', '.join(names)}?")
        return _agrees(runtime, question, yes=False)

    return ask
