"""kubeboot completion."""

from __future__ import annotations

import click

from kubeboot.cli.command import Command
from kubeboot.cli.runtime import current_runtime


@click.command(
    cls=Command,
    help="print a completion script for your shell",
    outputs=(),
    examples=(
        "kubeboot completion bash | sudo tee /etc/bash_completion.d/kubeboot",
        'kubeboot completion zsh > "${fpath[1]}/_kubeboot"',
        "kubeboot completion fish > ~/.config/fish/completions/kubeboot.fish",
    ),
)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(ctx: click.Context, shell: str) -> int:
    """Print click's completion script, which calls kubeboot to get the completions."""
    from click import shell_completion

    completer_class = shell_completion.get_completion_class(shell)
    if completer_class is None:
        raise click.UsageError(f"completion is not available for {shell}", ctx)
    completer = completer_class(ctx.find_root().command, {}, "kubeboot", "_KUBEBOOT_COMPLETE")
    current_runtime(ctx).console.print_verbatim(completer.source_template % completer.source_vars())
    return 0
