"""Keeps a forgotten variable from waiving a guard at a terminal. Without a terminal, scripts rely on them.

A variable reaches every command, but --force is harmless for some and destructive for others.
"""

from __future__ import annotations

import click
from click.core import ParameterSource

from kubeboot import errors
from kubeboot.cli import prompt
from kubeboot.cli.runtime import current_runtime


def confirm_variables(ctx: click.Context) -> None:
    """Ask before a variable turns --force on."""
    if not ctx.params.get("force") or ctx.get_parameter_source("force") is not ParameterSource.ENVIRONMENT:
        return
    runtime = current_runtime(ctx)
    if ctx.params.get("dry_run") or not prompt.is_interactive(runtime):
        return
    effect = next(getattr(param, "help", "") for param in ctx.command.params if param.name == "force")
    if not prompt.agrees(
        runtime, f"KUBEBOOT_FORCE is set; run `{ctx.command_path}` with --force ({effect})?"
    ):
        raise errors.KubebootError(
            "--force comes from KUBEBOOT_FORCE, and was not confirmed; nothing was changed",
            hint="run `unset KUBEBOOT_FORCE`, or pass --force if you mean it",
            reason="KB_NOT_CONFIRMED",
        )
