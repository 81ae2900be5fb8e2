"""Helpers that open a command's log and reporter, and print its result."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import printable
from kubeboot.cli.runtime import Runtime, current_runtime

if TYPE_CHECKING:
    from kubeboot.cli.output.reporters import EventFeed


@contextlib.contextmanager
def open_output(ctx: click.Context, *, dry_run: bool = False) -> Iterator[EventFeed]:
    """Open the command's log and reporter, and yield the feed that receives its events."""
    from kubeboot.cli.output import reporters

    runtime = open_log(ctx, dry_run=dry_run)
    with reporters.open_feed(runtime, dry_run=dry_run) as emit:
        yield emit


def open_log(ctx: click.Context, *, dry_run: bool = False) -> Runtime:
    """Open the command's log, which a dry run does not write to disk."""
    from kubeboot.engine import failpoints

    runtime = current_runtime(ctx)
    failpoints.parse_environment(runtime.environ)
    runtime.command = ctx.command_path.removeprefix("kubeboot ").replace(" ", "-")
    runtime.open_log(to_disk=not dry_run)
    return runtime


def print_output(runtime: Runtime, kind: str, data: Mapping[str, Any], text: Callable[[], str]) -> None:
    """Print the requested data on stdout, as JSON or as text. The fixes of `findings` are adapted."""
    if findings := data.get("findings"):
        adapted = [{**finding, "hint": runtime.advice.adapt(finding["hint"])} for finding in findings]
        data = {**data, "findings": adapted}
    if runtime.settings.json:
        from kubeboot.cli.output import json_lines

        runtime.console.print_data(json_lines.to_json_line(kind, data))
    elif printed := text():
        printed = printable.edited(printed, runtime.advice.adapt_fixes) if findings else printed
        runtime.console.print_data(runtime.summarize(printed))


def print_preview(runtime: Runtime, changes: Iterable[str]) -> int:
    """Print the dry run of a command without steps, and return its exit code.

    Each change completes the word "would", such as `write etcd.db`.
    """
    listed = [runtime.redactor.redact(change) for change in changes]
    text = printable.lines(*(f"dry run: would {change}" for change in listed)) or "nothing would change"
    print_output(runtime, "DryRun", {"changes": listed}, lambda: text)
    return 0


def print_result(runtime: Runtime, kind: str, data: Mapping[str, Any], text: str) -> None:
    """Print the result of a command, as JSON on stdout or as text on stderr."""
    if runtime.settings.json:
        print_output(runtime, kind, data, str)
    else:
        runtime.say(text)
