"""Finds kubeboot's commands and flags in a text, and the command that each flag is meant for."""

from __future__ import annotations

import re
from collections.abc import Iterator

import click

from kubeboot.cli import app
from kubeboot.cli.advice import CLAUSES
from tests.hints.source import VALUE


def _commands(command: click.Command | None, name: str = "") -> Iterator[tuple[str, click.Command]]:
    assert command is not None
    yield name, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for word in command.list_commands(context):
            yield from _commands(command.get_command(context, word), f"{name} {word}".strip())


COMMANDS = dict(_commands(app.cli))
FLAGS = {
    name: {"--help", *(flag for param in command.params for flag in (*param.opts, *param.secondary_opts))}
    for name, command in COMMANDS.items()
}
_NAME = rf"(?:{'|'.join(sorted(filter(None, COMMANDS), key=len, reverse=True))})(?![\w-])"
_FLAG = re.compile(r"(?<![\w-])--[a-z][a-z0-9-]+|(?<= )-[a-zA-Z]\b")
_INVOKED = re.compile(r"(?:`|\bsudo |\brun |^(?=kubeboot \S+ -))kubeboot ([a-z][a-z -]*)")
_START = rf"\bkubeboot |(?:`|^(?={_NAME} -))(?!ssh|cp|exec)"
"""A command may be written without `kubeboot`, unless the shell has one of the same name."""
_LINE = re.compile(rf"(?:(?:{_START})({_NAME})|`kubeboot(?= -))([^`,|&#()']*)")
_LISTED = re.compile(
    rf"(?:\brun |`|\bkubeboot )({_NAME}(?:`?(?:, | or )`?(?:kubeboot )?{_NAME})*)`? "
    r"(?:again )?(?:with|needs) (-\S+)"
)
"""For example: run init, join or up with --install-packages."""
_OTHER_PROGRAM = re.compile(
    r"`[^`\s-][^`]*`(?: with -\S+)?"
    r"|\b(?:kubectl|etcdctl|systemctl|journalctl|update-alternatives|grubby)\b[^`]*"
)
_RECOMMENDS = re.compile(r"\b(?:with|without|use|pass|add|set|omit|or) `?$")


def mistakes(text: str) -> Iterator[str]:
    """Yield the commands that do not exist, and the flags that a named command lacks."""
    for words in _INVOKED.findall(text):
        known = re.match(rf"({_NAME})( [a-z])?", words)
        if not known or (known[2] and isinstance(COMMANDS[known[1]], click.Group)):
            yield f"kubeboot {words.strip()}"
    for clause in re.split(CLAUSES, text):
        for names, rest in (*_LISTED.findall(clause), *_LINE.findall(clause)):
            for name in re.findall(_NAME, names) or [""]:
                if rest.startswith(f" {VALUE}") and isinstance(COMMANDS[name], click.Group):
                    continue  # the subcommand is chosen at run time
                flags = _FLAG.findall(rest.partition(" -- ")[0])
                yield from (f"kubeboot {name} {flag}" for flag in flags if flag not in FLAGS[name])


def bare_flags(text: str) -> Iterator[str]:
    """Yield the long flags without a command. One that kubeboot never has counts if it is recommended."""
    for clause in re.split(CLAUSES, text):
        rest = _LINE.sub("", _OTHER_PROGRAM.sub("", _LISTED.sub("", clause)))
        for flag in _FLAG.finditer(rest):
            is_ours = any(flag[0] in flags for name, flags in FLAGS.items() if name)
            if flag[0].startswith("--") and (is_ours or _RECOMMENDS.search(rest[: flag.start()])):
                yield flag[0]
