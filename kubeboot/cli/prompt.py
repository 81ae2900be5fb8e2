"""Interactive prompts on the terminal."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

from kubeboot import errors
from kubeboot.cli.runtime import Runtime

if TYPE_CHECKING:
    from kubeboot.cli.output.reporters import EventFeed

_USE_YES = "pass --yes to continue without confirmation"


def is_interactive(runtime: Runtime) -> bool:
    """Return whether the user can be prompted."""
    return sys.stdin is not None and sys.stdin.isatty() and not runtime.settings.json


def ask(runtime: Runtime, question: str) -> str:
    """Ask a question, and return the answer in lower case."""
    with runtime.pause_output():
        runtime.console.err.write(question)
        return sys.stdin.readline().strip().lower()


def confirm(runtime: Runtime, question: str) -> bool:
    """Ask a question, and return whether the answer is yes."""
    return ask(runtime, f"{question} type `yes`: ") in ("yes", "y")


def confirm_at_terminal(runtime: Runtime, action: str, *, yes: bool) -> bool:
    """Ask before a destructive action. Without a terminal, only announce it: scripts need no --yes."""
    if yes or not is_interactive(runtime):
        runtime.say(f"about to {action}")
    elif not confirm(runtime, f"{action}?"):
        runtime.say("nothing was changed")
        return False
    return True


def confirm_data_loss(
    runtime: Runtime,
    consequence: str,
    question: str,
    show_plan: Callable[[EventFeed], object] | None = None,
) -> bool:
    """Print the plan, if any, and ask to confirm the data loss. Raise UsageProblem without a terminal."""
    if not is_interactive(runtime):
        hint = _USE_YES if show_plan is None else f"{_USE_YES}, or --dry-run to see the plan"
        raise errors.UsageProblem(f"{consequence}, and there is no terminal to confirm this on", hint=hint)
    if show_plan is not None:
        from kubeboot.cli.output import reporters

        with reporters.open_preview(runtime) as emit:
            show_plan(emit)
    if confirm(runtime, question):
        return True
    runtime.say("nothing was changed")
    return False
