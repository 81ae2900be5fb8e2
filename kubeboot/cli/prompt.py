"""Interactive prompts on the terminal. A question that cancels a command raises, so it never exits with 0."""

from __future__ import annotations

import getpass
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

from kubeboot.base import errors, printable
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
        runtime.console.ask(runtime.summarize(question))
        line = sys.stdin.readline()
        if not line.endswith("\n"):
            runtime.console.say("")
        return line.strip().lower()


def ask_hidden(runtime: Runtime, question: str) -> str:
    """Ask for a secret, which the terminal does not show."""
    with runtime.pause_output():
        return getpass.getpass(printable.render(f"{question}: "))


def agrees(runtime: Runtime, question: str) -> bool:
    """Ask about an optional part of a command, which goes on without it. Return whether the answer is yes."""
    return ask(runtime, question + " type `yes`: ") in ("yes", "y")


def deletion_prompt(runtime: Runtime, *, yes: bool) -> Callable[[tuple[str, ...]], bool]:
    """Return a prompt that confirms the deletion of API objects. Without a terminal the answer is no."""
    return lambda names: (
        yes or (is_interactive(runtime) and agrees(runtime, f"delete {', '.join(names)}, with any data?"))
    )


def require_yes(runtime: Runtime, question: str) -> None:
    """Ask whether the command may go on, and end it with an error unless the answer is yes."""
    if not agrees(runtime, question):
        raise errors.KubebootError(
            "the question was not answered with `yes`; nothing was changed",
            hint=f"run the same command again and type `yes`, or {_USE_YES}",
            reason="KB_NOT_CONFIRMED",
        )


def confirm_at_terminal(runtime: Runtime, action: str, *, yes: bool) -> None:
    """Require a yes before a destructive action. Without a terminal, only announce it."""
    if yes or not is_interactive(runtime):
        runtime.say(f"about to {action}")
    else:
        require_yes(runtime, f"{action}?")


def confirm_data_loss(
    runtime: Runtime,
    consequence: str,
    question: str,
    show_plan: Callable[[EventFeed], object] | None = None,
) -> None:
    """Print the plan, if any, and require a yes to the data loss. Raise UsageProblem without a terminal."""
    if not is_interactive(runtime):
        hint = _USE_YES if show_plan is None else f"{_USE_YES}, or --dry-run to see the plan"
        raise errors.UsageProblem(f"{consequence}, and there is no terminal to confirm this on", hint=hint)
    if show_plan is not None:
        from kubeboot.cli.output import reporters

        with reporters.open_preview(runtime) as emit:
            show_plan(emit)
    require_yes(runtime, question)
