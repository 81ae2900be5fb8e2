"""Appends the generated reference to the site's copies of commands.md and flags.md."""

from __future__ import annotations

import collections
import html
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import click

from packagelib import command_tree


def commands() -> Iterator[str]:
    """Yield the lines of a section for each command."""
    root = command_tree.root()
    yield from ("", "## Shared options", *_table(root, shared=True))
    for ctx in command_tree.walk(root):
        usage = " ".join((ctx.command_path, *ctx.command.collect_usage_pieces(ctx)))
        summary = _escape(ctx.command.help or "").removesuffix(".")
        yield from ("", f"## {ctx.command_path}", "", f"{summary[:1].upper()}{summary[1:]}.")
        yield from ("", f"Usage: `{usage}`")
        if examples := getattr(ctx.command, "examples", ()):
            yield from ("", "```", *examples, "```")
        yield from _table(ctx, shared=False)


def _table(ctx: click.Context, *, shared: bool) -> list[str]:
    rows = [
        f"| [`{syntax}`](flags.md#{_flag(option)[2:]}) | {_escape(meaning)} |"
        for option, syntax, meaning in command_tree.options(ctx, shared=shared)
    ]
    return ["", "| option | meaning |", "|---|---|", *rows] if rows else []


def flags() -> Iterator[str]:
    """Yield the lines of a section for each flag. docs/site.js relies on the word "Flag" in its heading."""
    root = command_tree.root()
    uses: dict[str, dict[str, list[str]]] = collections.defaultdict(dict)
    for ctx in (root, *command_tree.walk(root)):
        anchor = "shared-options" if ctx is root else ctx.command_path.replace(" ", "-")
        link = f"[{ctx.command_path.removeprefix('kubeboot ')}](commands.md#{anchor})"
        for option, syntax, meaning in command_tree.options(ctx, shared=ctx is root):
            names = " or ".join(f"`{name}`" for name in variables(ctx, option))
            text = f"`{syntax}`: {_escape(meaning)}" + (f"<br> Variable: {names}" if names else "")
            uses[_flag(option)].setdefault(text, []).append(link)
    for flag, meanings in sorted(uses.items()):
        yield from ("", f"## Flag {flag} {{#{flag[2:]} data-toc-label='{flag}'}}")
        for text, links in meanings.items():
            yield from ("", f"{text}<br> Commands: {', '.join(links)}")


def variables(ctx: click.Context, option: click.Option) -> list[str]:
    """Return the environment variables that set an option."""
    named = [option.envvar] if isinstance(option.envvar, str) else list(option.envvar or ())
    is_automatic = option.allow_from_autoenv and option.name not in ("help", "version")
    return [f"{ctx.auto_envvar_prefix}_{option.name}".upper(), *named] if is_automatic else named


def _flag(option: click.Option) -> str:
    return next(name for name in option.opts if name.startswith("--"))


def _escape(text: str) -> str:
    """Return help text as one line of Markdown, in which only backquotes keep their meaning."""
    parts = re.split(r"(`[^`]*`)", " ".join(text.split()))
    parts[::2] = [re.sub(r"([\\*_|\[\]])", r"\\\1", html.escape(part, quote=False)) for part in parts[::2]]
    return "".join(parts)


def main(directory: Path) -> None:
    """Complete the pages in the directory from which the site is built."""
    for name, lines in (("commands.md", commands()), ("flags.md", flags())):
        with (directory / name).open("a", encoding="utf-8") as page:
            page.writelines(f"{line}\n" for line in lines)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
