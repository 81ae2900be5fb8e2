"""Generates the reference in docs/commands.md and docs/flags.md."""

from __future__ import annotations

import collections
import html
import re
import textwrap
from collections.abc import Iterator

import click

from kubeboot.cli.help_layout import flag_of
from packagelib import command_tree

_MIN_SHARED = 4
"""A flag that has the same help in this many commands is described only once."""


def commands() -> Iterator[str]:
    """Yield the lines of an overview, and of a section for each command."""
    groups, shared = command_tree.groups(), _shared_entries()
    yield from ("| group | command | purpose |", "|---|---|---|")
    for heading, contexts in groups.items():
        for ctx in contexts:
            yield f"| {heading if ctx is contexts[0] else ''} | {_link(ctx)} | {_summary(ctx)} |"
    for heading, contexts in groups.items():
        yield from ("", f"## {heading.capitalize()}")
        for ctx in contexts:
            yield from _section(ctx, shared)


def _section(ctx: click.Context, shared: dict[str, str]) -> Iterator[str]:
    usage = " ".join((ctx.command_path, *ctx.command.collect_usage_pieces(ctx)))
    yield from ("", f"### {ctx.command_path}", "", _summary(ctx))
    yield from ("", "```sh", *getattr(ctx.command, "examples", ()), "```", "", f"Usage: `{usage}`")
    entries = _entries(ctx)
    if own := [entry for flag, entry in entries.items() if shared.get(flag) != entry]:
        yield from ("", *own)
    if names := ", ".join(f"`{flag}`" for flag in sorted(entries) if shared.get(flag) == entries[flag]):
        line = f"[Shared flags](flags.md#shared-flags): {names}"
        yield from ("", *textwrap.wrap(line, 120, break_on_hyphens=False))


def flags() -> Iterator[str]:
    """Yield the lines that describe the shared flags, and an index of all flags."""
    root = command_tree.root()
    general = (entry for flag, entry in _entries(root, general=True).items() if flag != "--version")
    yield from ("## Flags of every command", "", *general)
    yield from ("", "## Shared flags", "", "[Each command](commands.md) lists those that it accepts.", "")
    yield from (entry for _, entry in sorted(_shared_entries().items()))
    uses = collections.defaultdict(list)
    for ctx in (root, *command_tree.walk(root)):
        for option, _, _ in command_tree.options(ctx, shared=ctx is root):
            uses[flag_of(option), f"`{option.envvar}`" if option.envvar else ""].append(ctx)
    yield from ("", "## Index of flags", "", "| flag | variable | commands |", "|---|---|---|")
    for (flag, variable), users in sorted(uses.items()):
        yield f"| `{flag}` | {variable or 'none'} | {_describe_users(flag, users)} |"


def _describe_users(flag: str, users: list[click.Context]) -> str:
    if users[0].parent is None:
        return "`kubeboot` alone" if flag == "--version" else "[all](#flags-of-every-command)"
    if len(users) > 2 * _MIN_SHARED:
        return f"[{len(users)} commands](#shared-flags)"
    return ", ".join(_link(ctx, "commands.md") for ctx in users)


def _entries(ctx: click.Context, *, general: bool = False) -> dict[str, str]:
    """Return each flag's list item. In a table, GitHub and MkDocs would need different escapes for `|`."""
    return {
        flag_of(option): f"* `{syntax}`: {_escape(meaning)}"
        for option, syntax, meaning in command_tree.options(ctx, shared=general)
    }


def _shared_entries() -> dict[str, str]:
    """Return the most common entry of each flag that is common enough."""
    contexts = command_tree.walk(command_tree.root())
    counts = collections.Counter(item for ctx in contexts for item in _entries(ctx).items())
    return dict(item for item, count in reversed(counts.most_common()) if count >= _MIN_SHARED)


def _link(ctx: click.Context, page: str = "") -> str:
    return f"[{ctx.command_path.removeprefix('kubeboot ')}]({page}#{ctx.command_path.replace(' ', '-')})"


def _summary(ctx: click.Context) -> str:
    text = _escape(ctx.command.help or "").removesuffix(".")
    return f"{text[:1].upper()}{text[1:]}."


def _escape(text: str) -> str:
    """Return help text as one line of Markdown, in which only backquotes keep their meaning."""
    parts = re.split(r"(`[^`]*`)", " ".join(text.split()))
    parts[::2] = [
        re.sub(r"([\\*|]|\b_|_\b|(?<=\])\()", r"\\\1", html.escape(part, quote=False)) for part in parts[::2]
    ]
    return "".join(parts)
