"""Keeps a forgotten variable from waiving a guard at a terminal. Without a terminal, scripts rely on them.

A variable reaches every command, but --force and --yes are harmless for some and destructive for others.
"""

from __future__ import annotations

import click
from click.core import ParameterSource

from kubeboot import errors
from kubeboot.cli import prompt
from kubeboot.cli.runtime import current_runtime


def confirm_variables(ctx: click.Context) -> None:
    """Ask before a variable turns --force on, and let none answer the command's own questions."""
    runtime = current_runtime(ctx)
    inherited = {
        param.name: param
        for param in ctx.command.params
        if isinstance(param, click.Option)
        and ctx.params.get(param.name or "")
        and ctx.get_parameter_source(param.name or "") is ParameterSource.ENVIRONMENT
    }
    if not inherited or ctx.params.get("dry_run") or not prompt.is_interactive(runtime):
        return
    if force := inherited.get("force"):
        question = f"KUBEBOOT_FORCE is set; run `{ctx.command_path}` with --force ({force.help})?"
        if not prompt.agrees(runtime, question):
            raise errors.KubebootError(
                "--force comes from KUBEBOOT_FORCE, and was not confirmed; nothing was changed",
                hint="run `unset KUBEBOOT_FORCE`, or pass --force if you mean it",
                reason="KB_NOT_CONFIRMED",
            )
    if "yes" in inherited:
        ctx.params["yes"] = False
        runtime.question_note = "KUBEBOOT_YES is set, but it answers no question at a terminal"
