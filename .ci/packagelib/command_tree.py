"""The commands and their options as click describes them, for the man page and the manual."""

from __future__ import annotations

from collections.abc import Iterator

import click

from kubeboot.cli import app, help_layout, runtime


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


def groups() -> dict[str, list[click.Context]]:
    """Return every documented command, under the headings of `kubeboot --help`."""
    contexts = list(walk(root()))
    return {
        heading: [ctx for name in names for ctx in contexts if ctx.command_path.split()[1] == name]
        for heading, names in help_layout.COMMAND_HEADINGS.items()
    }


def _context(command: click.Command, name: str, parent: click.Context | None) -> click.Context:
    return click.Context(command, parent, name, obj=runtime.Runtime(), **command.context_settings)


def sections(ctx: click.Context, *, shared: bool) -> Iterator[tuple[str, list[help_layout.Row]]]:
    """Yield the command's own options, or those that all commands share, under the headings of its help."""
    for heading, rows in help_layout.all_flags(" ".join(ctx.command_path.split()[1:]), ctx).items():
        if kept := [row for row in rows if (not row[0].expose_value and row[0].name != "output") == shared]:
            yield heading, kept


def options(ctx: click.Context, *, shared: bool) -> list[help_layout.Row]:
    """Return the options of `sections` in one list."""
    return [row for _, rows in sections(ctx, shared=shared) for row in rows]
