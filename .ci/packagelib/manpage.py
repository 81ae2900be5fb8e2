"""kubeboot.1, from what click knows of the commands: it cannot say what the program does not."""

from __future__ import annotations

from collections.abc import Iterator

import click

import kubeboot
from kubeboot.cli import app, help_layout
from packagelib import command_tree

_EXIT = (
    (0, "everything is as it should be"),
    (1, "a step failed, or something unexpected happened"),
    (2, "the command line cannot mean anything"),
    (3, "the machine is not fit; nothing was changed"),
    (4, "the description of the cluster is wrong; nothing was changed"),
    (5, "a machine or an API cannot be reached, or refuses the credentials"),
    (6, "a wait ended without its condition"),
    (7, "another run holds the lock, or another cluster is here"),
    (130, "interrupted"),
)
_FILES = (
    ("/etc/kubeboot/cluster.yaml", "the configuration, when no --config is given"),
    ("/var/lib/kubeboot", "the journal: what was there before, which reset restores"),
    ("/var/log/kubeboot", "a log of every run, without secrets"),
    ("/var/cache/kubeboot", "downloads, and what kubeboot.pyz unpacked"),
    ("/etc/kubernetes, /var/lib/kubelet, /var/lib/etcd", "the cluster, laid out as kubeadm does it"),
)


def page() -> str:
    """The whole page, as roff."""
    root = command_tree.root()
    return "\n".join((*_head(), *_commands(root), *_tail())) + "\n"


def _head() -> Iterator[str]:
    yield f'.TH KUBEBOOT 1 "" "kubeboot {kubeboot.__version__}" "User Commands"'
    yield from (".SH NAME", rf"kubeboot \- {_text(app.cli.help or '')}")
    yield from (".SH SYNOPSIS", r"\fBkubeboot\fR \fICOMMAND\fR [\fIOPTIONS\fR]")
    yield from (".SH EXAMPLES", *_examples(app.cli))


def _tail() -> Iterator[str]:
    yield ".SH ENVIRONMENT"
    yield _text(app.cli.epilog or "")
    yield ".SH EXIT STATUS"
    for code, meaning in _EXIT:
        yield from (".TP", rf"\fB{code}\fR", _text(meaning))
    yield ".SH FILES"
    for path, meaning in _FILES:
        yield from (".TP", rf"\fI{_text(path)}\fR", _text(meaning))
    yield from (".SH SEE ALSO", r"\fBkubectl\fR(1), \fBsystemctl\fR(1), \fBjournalctl\fR(1)")


def _commands(root: click.Context) -> Iterator[str]:
    for heading, contexts in command_tree.groups().items():
        yield f".SH COMMANDS: {heading.upper()}"
        for ctx in contexts:
            pieces = ctx.command.collect_usage_pieces(ctx)
            yield rf".SS {_text(ctx.command_path)} {_text(' '.join(pieces))}"
            yield _text((ctx.command.help or "").strip())
            yield from _records(ctx, shared=False)
            yield from _examples(ctx.command)
    yield ".SH OPTIONS OF EVERY COMMAND"
    yield from _records(root, shared=True)


def _records(ctx: click.Context, *, shared: bool) -> Iterator[str]:
    """Options with what they do; what a command shares with all others is said once for all."""
    for heading, rows in command_tree.sections(ctx, shared=shared):
        if ctx.command_path.removeprefix("kubeboot ") in help_layout.USUAL:
            yield from (".PP", rf"\fI{heading}:\fR")
        for _, syntax, meaning in rows:
            yield from (".TP", rf"\fB{_text(syntax)}\fR", _text(meaning))


def _examples(command: click.Command) -> Iterator[str]:
    examples: tuple[str, ...] = getattr(command, "examples", ())
    if examples:
        yield from (".PP", ".nf", ".RS 4", *map(_text, examples), ".RE", ".fi")


def _text(plain: str) -> str:
    r"""Plain text for roff: backslashes and hyphens as they are, and no line is a request."""
    escaped = plain.replace("\\", r"\e").replace("-", r"\-")
    return rf"\&{escaped}" if escaped.startswith((".", "'")) else escaped
