"""The commands and their options as click describes them, for the man page and the manual."""

from __future__ import annotations

from collections.abc import Iterator

import click

from kubeboot.cli import app, runtime


def root() -> click.Context:
    """Return the context of `kubeboot` itself."""
    return _context(app.cli, "kubeboot", None)


def walk(ctx: click.Context) -> Iterator[click.Context]:
    """Yield every documented command below this one."""
    if not isinstance(ctx.command, click.Group):
        yield ctx
        return
    for name in ctx.command.list_commands(ctx):
        found = ctx.command.get_command(ctx, name)
        if found is not None and not found.hidden:
            yield from walk(_context(found, name, ctx))


def _context(command: click.Command, name: str, parent: click.Context | None) -> click.Context:
    return click.Context(command, parent, name, obj=runtime.Runtime(), **command.context_settings)


def options(ctx: click.Context, *, shared: bool) -> Iterator[tuple[click.Option, str, str]]:
    """Yield the command's own options, or those that all commands share, with their syntax and help."""
    for param in ctx.command.get_params(ctx):
        is_shared = not param.expose_value and param.name != "output"
        if isinstance(param, click.Option) and is_shared == shared and (record := param.get_help_record(ctx)):
            yield param, *record
