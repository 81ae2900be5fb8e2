"""How `up`, `init` and `join` fail last: after all their other work, they name what the user must decide."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import errors, printable
from kubeboot.cli.runtime import current_runtime

if TYPE_CHECKING:
    from kubeboot.engine.events import Decision


def fails_last(command: Callable[..., int]) -> Callable[..., int]:
    """Make a command raise KB_DECISION at its end if it has met open decisions. A dry run warns instead."""

    @functools.wraps(command)
    def run(ctx: click.Context, /, **params: Any) -> int:  # noqa: ANN401 - click's parameters
        runtime, exit_code = current_runtime(ctx), command(ctx, **params)
        found = [(message, runtime.advice.adapt(hint)) for message, hint in _merged(runtime.decisions)]
        if not found:
            return exit_code
        if runtime.is_dry_run:
            for message, hint in found:
                runtime.warn(
                    runtime.redactor.redact(f"a real run would exit with 1, because {message}; {hint}")
                )
            return exit_code or (errors.EXIT_WOULD_CHANGE if ctx.command.name == "plan" else 0)
        listed = (line for text, hint in found for line in (f"  {text}", f"    fix: {hint}"))
        raise errors.KubebootError(
            printable.lines("the run has ended, but these protections need your decision:", *listed),
            hint="apply each fix, and run the same command again",
            reason="KB_DECISION",
        )

    return run


def _merged(decisions: Iterable[Decision]) -> Iterator[tuple[str, str]]:
    """Yield each message once with its hint, after the names of the machines that it concerns."""
    from kubeboot.cli.output import text

    hosts: dict[tuple[str, str], set[str]] = {}
    for each in decisions:
        hosts.setdefault((each.message, each.hint), set()).update(filter(None, [each.host]))
    for (message, hint), names in sorted(hosts.items()):
        yield f"on {text.format_hosts(names)}, {message}" if names else message, hint
