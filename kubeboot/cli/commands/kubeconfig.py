"""kubeboot kubeconfig."""

from __future__ import annotations

import functools
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click

from kubeboot.cli import config_flags, fleet_options, options
from kubeboot.cli.command import Command
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import current_runtime


@click.command(
    cls=Command,
    help="print the administrator's kubeconfig, or add it to your own",
    examples=(
        "kubeboot kubeconfig --merge --config cluster.yaml   # into ~/.kube/config, over SSH",
        "mkdir -p ~/.kube && sudo kubeboot kubeconfig > ~/.kube/config",
        "sudo kubeboot kubeconfig --server https://k8s.example.org:8443",
    ),
    epilog="for other people, `kubeboot access issue` prints a kubeconfig that you can revoke",
)
@click.option("--server", metavar="URL", help="use this API server address in the kubeconfig")
@click.option(
    "--merge", is_flag=True, help="merge the kubeconfig into ~/.kube/config, or into the file in KUBECONFIG"
)
@click.option("--context", metavar="NAME", help="the context name for --merge; default: the cluster name")
@fleet_options.inventory_option
@options.config_option
@fleet_options.login_options
@options.dry_run_option
@click.pass_context
def kubeconfig(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Write the kubeconfig only to stdout or to one file, because it gives full access to the cluster."""
    runtime = command_output.open_log(ctx, dry_run=params["dry_run"])
    server = server_url(params["server"])
    if params["merge"]:
        file = user_kubeconfig(runtime.environ.get("KUBECONFIG", ""))
        context = _merge(ctx, params, file, server)
        if params["dry_run"]:
            change = f"write the context {context} to {file}, and make it the current context"
            return command_output.print_preview(runtime, [change])
        runtime.say(f"{file}: the current context is {context}")
        return 0
    if _names_machines(ctx, params):
        runtime.console.print_data(_fetch(ctx, params, server))
        return 0
    from kubeboot.actions.machine import cluster_access, endpoint_check
    from kubeboot.actions.options import ADMIN_CONF
    from kubeboot.components.cluster import drill_machine

    path = drill_machine.local_kubeconfig(ADMIN_CONF)
    text = cluster_access.read_kubeconfig(path, server).reveal()
    endpoint_check.check_kubeconfig(text, lambda problem: runtime.say(f"warning: {problem}"))
    runtime.console.print_data(text)
    return 0


def _names_machines(ctx: click.Context, params: Mapping[str, Any]) -> bool:
    files = params["config"]
    if params["inventory"] is not None or "-" in files:
        return True
    return bool(files and config_flags.load_config(ctx, files).spec.hosts)


def _fetch(ctx: click.Context, params: Mapping[str, Any], server: str | None) -> str:
    """Return the kubeconfig of a remote control plane."""
    from kubeboot.fleet.access import kubeconfig as fleet_kubeconfig
    from kubeboot.fleet.options import MergeOptions
    from kubeboot.pki.kubeconfig import encode

    inventory, prompter = fleet_options.load_inventory(ctx, params)
    access = fleet_kubeconfig.read_access(
        MergeOptions("-", inventory, server=server),
        prompter,
        lambda text: current_runtime(ctx).say(f"warning: {text}"),
    )
    return encode(access.config).decode()


def _merge(ctx: click.Context, params: Mapping[str, Any], file: str, server: str | None) -> str:
    """Merge the kubeconfig of this machine or a remote control plane into a file. Return the context name."""
    from kubeboot.fleet.access import kubeconfig as fleet_kubeconfig
    from kubeboot.fleet.options import MergeOptions

    merge = functools.partial(
        fleet_kubeconfig.merge,
        dry_run=params["dry_run"],
        warn=lambda text: current_runtime(ctx).say(f"warning: {text}"),
    )
    if params["inventory"] is None and not params["config"]:
        return merge(MergeOptions(file, server=server, context=params["context"]))
    inventory, prompter = fleet_options.load_inventory(ctx, params)
    merge_options = MergeOptions(file, inventory, server=server, context=params["context"])
    return merge(merge_options, prompter)


def user_kubeconfig(variable: str) -> str:
    """Return the file that `kubectl config` writes to: the first existing one in KUBECONFIG, or the last."""
    files = [path for path in variable.split(os.pathsep) if path]
    return next((path for path in files if Path(path).exists()), files[-1] if files else "~/.kube/config")


def server_url(text: str | None) -> str | None:
    """Return --server without a trailing slash. Raise UsageProblem if it is not an https URL."""
    if text is None:
        return None
    from kubeboot import errors
    from kubeboot.config import syntax

    try:
        if not text.startswith("https://"):
            raise ValueError("does not begin with https://")
        syntax.split_endpoint(text.removeprefix("https://").rstrip("/"))
    except ValueError as error:
        raise errors.UsageProblem(
            f"--server `{text}` {error}", hint="use the form https://k8s.example.org:8443"
        ) from None
    return text.rstrip("/")
