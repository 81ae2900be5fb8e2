"""kubeboot open."""

from __future__ import annotations

from typing import Any

import click

from kubeboot.cli import options
from kubeboot.cli.cluster_options import cluster_options
from kubeboot.cli.command import Command
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import current_runtime


@click.command(
    cls=Command,
    name="open",
    help="open an addon's web page in the browser, until you press Ctrl-C",
    outputs=(),
    examples=(
        "kubeboot open monitoring --config cluster.yaml",
        "kubeboot open logs --config cluster.yaml --no-browser   # only print the address",
    ),
)
@click.argument("name", metavar="ADDON")
@click.option("--port", type=click.IntRange(0, 65535), default=0, help="the local port; default: a free one")
@click.option("--no-browser", is_flag=True, help="print the address without starting a browser")
@cluster_options
@options.dry_run_option
@click.pass_context
def open_(ctx: click.Context, /, name: str, **params: Any) -> int:  # noqa: ANN401 - click's parameters
    """Serve the page on the loopback address; the address goes to stdout."""
    from kubeboot.cli.cluster_selection import Selection
    from kubeboot.operations.addons import open_page

    selection = Selection(ctx)
    spec = selection.spec
    command_output.open_log(ctx, dry_run=True)
    runtime = current_runtime(ctx)
    if params["dry_run"]:
        changes = open_page.preview(name, spec, selection.connect(), params["port"])
        return command_output.print_preview(runtime, changes)

    def show(url: str, token: str) -> None:
        runtime.console.print_data(url)
        if token:
            runtime.console.print_data(token)
            runtime.say(f"log in with this token, which is valid for {open_page.LOGIN_HOURS} hours")
        runtime.say(
            f"{name} is available to your user on this computer at this address; press Ctrl-C to stop"
        )
        if not params["no_browser"]:
            import webbrowser

            webbrowser.open(url)

    open_page.open_page(name, spec, selection.connect(), show, params["port"])
    return 0
