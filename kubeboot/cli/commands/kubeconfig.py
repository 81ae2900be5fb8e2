"""kubeboot kubeconfig."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import click

from kubeboot.cli import fleet_options, options
from kubeboot.cli.command import Command
from kubeboot.cli.output import command_output


@click.command(
    cls=Command,
    help="print the administrator's kubeconfig, or add it to your own",
    outputs=(),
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
    from kubeboot.cli import fleet_selection
    from kubeboot.fleet.options import MergeOptions
    from kubeboot.operations.kubeconfig import kubeconfig as fleet_kubeconfig
    from kubeboot.pki.kubeconfig import encode

    runtime = command_output.open_log(ctx, dry_run=params["dry_run"])
    server, file = server_url(params["server"]), user_kubeconfig(runtime.environ.get("KUBECONFIG", ""))
    fleet = fleet_selection.select(ctx)
    inventory = None if fleet.is_local else fleet.options.inventory
    wanted = MergeOptions(
        file, inventory, server=server, context=params["context"], cluster_file=fleet.files.path
    )

    def warn(text: str) -> None:
        runtime.say("warning: " + text)

    if not params["merge"]:
        runtime.console.prepare_for_secret()
    if params["merge"]:
        context = fleet_kubeconfig.merge(wanted, fleet.prompter, dry_run=params["dry_run"], warn=warn)
        if params["dry_run"]:
            change = f"write the context {context} to {file}, and make it the current context"
            return command_output.print_preview(runtime, [change])
        runtime.say(f"{file}: the current context is {context}")
    elif fleet.is_local:
        runtime.console.print_verbatim(fleet_kubeconfig.read_local(wanted, warn))
    else:
        runtime.console.print_verbatim(
            encode(fleet_kubeconfig.read_access(wanted, fleet.prompter, warn).config).decode()
        )
    return 0


def user_kubeconfig(variable: str) -> str:
    """Return the file that `kubectl config` writes to: the first existing one in KUBECONFIG, or the last."""
    files = [path for path in variable.split(os.pathsep) if path]
    return next((path for path in files if Path(path).exists()), files[-1] if files else "~/.kube/config")


def server_url(text: str | None) -> str | None:
    """Return --server without a trailing slash. Raise UsageProblem if it is not an https URL."""
    if text is None:
        return None
    from kubeboot.base import errors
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
