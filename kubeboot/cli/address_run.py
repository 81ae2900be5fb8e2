"""A run of `up` or `plan` whose machines are given as addresses."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Literal
from urllib.parse import urlsplit

import click

from kubeboot.base import errors, printable, unknown, user_files
from kubeboot.base.quoting import arg
from kubeboot.cli import fleet_options, fleet_selection
from kubeboot.cli.cluster_files import SavedFiles
from kubeboot.cli.cluster_resolver import Resolver
from kubeboot.cli.fleet_selection import Fleet
from kubeboot.cli.runtime import Examined, Runtime, current_runtime
from kubeboot.components.cluster import identity, succession
from kubeboot.config.spec import ClusterSpec, HostEntry, SshDefaults
from kubeboot.fleet.discovery import from_addresses
from kubeboot.fleet.options import FleetResult
from kubeboot.host.api import HostTarget
from kubeboot.host.local import LocalView
from kubeboot.inventory import addresses, model
from kubeboot.operations.kubeconfig import kubeconfig
from kubeboot.operations.up import saved_files, saved_identity

_ROLES: tuple[Literal["control-plane", "worker"], ...] = ("control-plane", "worker")


def select(ctx: click.Context) -> Fleet:
    """Examine the machines, and return the fleet of a run that saves them before its first change."""
    runtime, given, path = current_runtime(ctx), _given_hosts(ctx.params), _cluster_file(ctx.params)
    saved = saved_files.read_cluster_file(path, given)
    resolver = Resolver(ctx, LocalView(), (str(path),) if saved else ())
    loaded, files = fleet_selection.load_config(resolver), SavedFiles(runtime, resolver.files)
    if _without_logins(loaded.spec.hosts) != _without_logins(saved.hosts if saved else ()):
        raise errors.UsageProblem(
            "--control-plane cannot be used with a configuration that lists `hosts`",
            hint="list all machines under `hosts`, and omit --control-plane and --worker",
        )
    prompter = resolver.lists.use_logins(model.Inventory(str(path), ()), loaded.spec.cluster_name)
    spec = loaded.spec if saved else from_addresses.with_hosts(loaded.spec, given, prompter)
    inventory = model.from_cluster_file(spec, str(path))
    options = fleet_selection.options_for(ctx, inventory, dataclasses.replace(loaded, spec=spec))
    if saved:
        runtime.say(f"continuing with the machines and settings in {path}")
        from_addresses.examine(inventory.select(options.limit), prompter)
        _report_unsaved(runtime, path, saved, spec.model_copy(update={"cluster_id": saved.cluster_id}))
    else:
        for entry in spec.hosts:
            runtime.say(f"{addresses.describe(entry.ssh)} is the {entry.role.replace('-', ' ')} {entry.name}")
    resolver.verify_inventory(inventory)
    runtime.examined = lambda: Examined(spec, (inventory, prompter))

    is_saved = saved is not None

    def announce(lead: HostTarget, cluster_id: str) -> None:
        """If the run is interrupted, the saved file must not seem to have lost its cluster."""
        resolver.before_creation(lead, cluster_id)
        if not (saved or identity.read(lead)):
            succession.Vacancy("creating", cluster_id, ()).write(lead)

    def save(cluster_id: str) -> None:
        nonlocal is_saved
        if not is_saved:
            saved_files.save_cluster_file(path, spec, cluster_id)
        is_saved = True
        files.before_changes(cluster_id)

    options = dataclasses.replace(options, from_addresses=True, before_creation=announce, before_changes=save)
    return Fleet(options, prompter, files)


def _without_logins(hosts: Sequence[HostEntry]) -> list[dict[str, Any]]:
    """The section `ssh` of another file may add to the saved logins."""
    return [entry.model_dump(exclude={"ssh": set(SshDefaults.model_fields)}) for entry in hosts]


def _cluster_file(params: Mapping[str, Any]) -> Path:
    return _path(params["save_to"] or ".") / saved_identity.CLUSTER_FILE


def _path(text: str) -> Path:
    """Expand a tilde, which a shell leaves alone in `--option=~/path`."""
    return Path(text).expanduser() if text.partition("/")[0] == "~" else Path(text)


def _given_hosts(params: Mapping[str, Any]) -> list[HostEntry]:
    """Return an entry for each address, which also serves as its name for now."""
    key = {} if params["ssh_key"] is None else {"key_file": _key_file(params["ssh_key"])}
    hosts = []
    for role in _ROLES:
        for text in params[role.replace("-", "_")]:
            login = addresses.parse(text, f"--{role}").model_copy(update=key)
            hosts.append(HostEntry(name=addresses.describe(login), role=role, ssh=login))
    from_addresses.require_distinct(hosts)
    return hosts


def _key_file(text: str) -> str:
    path = _path(text).absolute()
    try:
        user_files.read_part(path, 1)
    except OSError as error:
        raise errors.UsageProblem(
            f"--ssh-key {text} cannot be read: {str(error.strerror).lower()}",
            hint="specify the file that you pass to `ssh -i`",
        ) from None
    return str(path)


def _report_unsaved(runtime: Runtime, path: Path, saved: ClusterSpec, spec: ClusterSpec) -> None:
    before, after = saved_files.document(saved), saved_files.document(spec)
    if fields := ", ".join(name for name, value in after.items() if before.get(name) != value):
        runtime.warn(f"{path} is not overwritten; to keep this run's settings, edit {fields} there")


def finish(ctx: click.Context, fleet: Fleet, result: FleetResult) -> int:
    """Save a tested kubeconfig, print the result and the next commands, and return the exit code."""
    runtime, path = current_runtime(ctx), _cluster_file(ctx.params)
    if result.failed:
        return fleet_options.print_result(runtime, "UpResult", result)
    inventory = fleet.options.inventory
    access = kubeconfig.fetch(inventory, fleet.prompter, warn=lambda text: runtime.say(f"note: {text}"))
    config = f"--config {arg(path, own=True)}"
    if access.problems:
        raise errors.Unreachable(
            f"the cluster is running and {path} is saved, but this computer cannot reach its API",
            output="\n".join(access.problems),
            hint=f"allow TCP port {urlsplit(access.endpoint).port} from this computer to a control plane, "
            f"and run the same command again; or forward that port, and run `kubeboot kubeconfig --merge "
            f"{config} --server https://HOST:PORT`",
            reason="KB_NO_API_ACCESS",
        )
    if isinstance(
        failed := unknown.attempt(lambda: saved_files.renew_kubeconfigs(path, access)), unknown.Unknown
    ):
        fleet.files.warn(failed.why)
    saved = saved_files.save_kubeconfig(path, access, fleet.files.warn)
    if not runtime.settings.json:
        lines = (
            "",
            f"The machines and settings are in {path}; in other directories, pass it with --config.",
            "The kubeconfig was tested from this computer. To use the cluster, run:",
            "",
            f"  export KUBECONFIG={arg(saved, own=True)}",
            *("  kubectl get nodes", "  kubeboot status", "  kubeboot doctor"),
        )
        runtime.say(printable.lines(*lines))
    files = {"clusterFile": str(path.absolute()), "kubeconfig": str(saved)}
    return fleet_options.print_result(runtime, "UpResult", result, **files)
