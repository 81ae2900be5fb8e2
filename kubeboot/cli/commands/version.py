"""The `kubeboot version` command."""

from __future__ import annotations

import platform

import click

import kubeboot
from kubeboot.cli.command import Command
from kubeboot.cli.output import command_output
from kubeboot.cli.runtime import current_runtime


@click.command(
    cls=Command,
    help="print the version",
    outputs=("text", "json", "short"),
    examples=("kubeboot version", "kubeboot version -o json | jq -r .kubeboot"),
)
@click.pass_context
def version(ctx: click.Context) -> int:
    """Print the versions of kubeboot and Python, and the supported Kubernetes versions."""
    from kubeboot.config import versions

    python = platform.python_version()
    data = {
        "kubeboot": kubeboot.__version__,
        "kubernetes": [release.version for release in versions.RELEASES.values()],
        "python": python,
    }
    text = f"kubeboot {kubeboot.__version__} (Kubernetes {versions.list_supported()}; Python {python})"
    if current_runtime(ctx).settings.output == "short":
        text = f"v{kubeboot.__version__}"
    command_output.print_output(current_runtime(ctx), "Version", data, lambda: text)
    return 0
