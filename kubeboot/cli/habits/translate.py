"""Rewrites a command line according to `table`. A line that click accepts keeps its meaning."""

from __future__ import annotations

import collections
import dataclasses
import os
import re
from collections.abc import Iterator, Sequence

import click

from kubeboot.base import errors
from kubeboot.cli import variables
from kubeboot.cli.habits import table
from kubeboot.cli.habits.table import Alias, Ignore, Refuse

_LEVEL = re.compile(r"(?:--v=|-v=?)([0-9]{1,3})")
_LOG_LEVEL = 5
"""The verbosity that kubeadm's errors recommend, and from which kubeboot prints its log."""
_BOOLEANS = {
    **dict.fromkeys(("1", "t", "T", "true", "True", "TRUE"), "true"),
    **dict.fromkeys(("0", "f", "F", "false", "False", "FALSE"), "false"),
}
_INHERITED = re.compile(
    r"(?:-[vq]+|--verbose|--quiet|--debug|--dry-run)|(--color|--kubeconfig|--rootfs|--vmodule)"
)
"""The flags that may precede a subcommand. Those in the group take a value."""


@dataclasses.dataclass(frozen=True)
class Translation:
    """A command line in kubeboot's spelling, and warnings about the flags that were dropped from it."""

    arguments: tuple[str, ...]
    warnings: tuple[str, ...] = ()


def translate(root: click.Command, arguments: Sequence[str]) -> Translation:
    """Return the line for click to parse. Raise UsageProblem for a habit that kubeboot does not accept."""
    path, rest = _split(root, arguments)
    if path == ["help"]:
        return translate(root, [*rest, "--help"])
    typed = " ".join(path)
    match table.COMMANDS.get(typed):
        case Refuse(hint):
            raise errors.UsageProblem(f"no such command `{typed}`", hint=hint)
        case Alias(to, requires):
            required = (requires, f"{requires}=true") if requires else ()
            if required and {*required, "-h", "--help"}.isdisjoint(rest):
                raise errors.UsageProblem(f"`{typed}` requires {requires}", hint=f"use `kubeboot {to}`")
            path, rest = _split(root, [*to.split(), *(word for word in rest if word not in required)])
    flags = _FlagReader(root, path, rest, is_kubeadm=typed.partition(" ")[0] in table.KUBEADM_GROUPS)
    words = list(flags.read())
    if flags.rest:  # kubeadm also takes flags before the word `phase`
        return translate(root, [*path, *flags.rest, *rest[: -len(flags.rest)]])
    return Translation((*path, *words), tuple(flags.warnings))


def find_command(root: click.Command, path: Sequence[str]) -> click.Command | None:
    """Return kubeboot's command or group with this name."""
    found: click.Command | None = root
    for name in path:
        found = found.get_command(click.Context(found), name) if isinstance(found, click.Group) else None
    return found


def _split(root: click.Command, arguments: Sequence[str]) -> tuple[list[str], list[str]]:
    """Separate the words of the command's name from all other words."""
    path: list[str] = []
    flags: list[str] = []
    rest = collections.deque(arguments)
    while rest:
        word = rest.popleft()
        name, has_value, _ = word.partition("=")
        if _is_command(root, [*path, word]):
            path.append(word)
        elif word in ("-v", "--v") and rest and _is_level(rest[0]):
            takes_arguments = not isinstance(find_command(root, path), click.Group)
            flags += [word, rest.popleft()] if takes_arguments else [f"--v={rest.popleft()}"]
        elif _LEVEL.fullmatch(word):
            flags.append(word)
        elif inherited := _INHERITED.fullmatch(name):
            flags += [word, rest.popleft()] if inherited[1] and rest and not has_value else [word]
        else:
            return path, [*flags, word, *rest]
    return path, flags


def _is_command(root: click.Command, path: list[str]) -> bool:
    if " " in path[-1] or (path[:-1] == ["config", "print"] and os.path.lexists(path[-1])):
        return False
    return path == ["help"] or " ".join(path) in table.COMMANDS or find_command(root, path) is not None


def _is_level(word: str) -> bool:
    """Return whether the word after `-v` is a verbosity, and not a file or a token's id."""
    return _LEVEL.fullmatch(f"-v{word}") is not None and not os.path.lexists(word)


def _options(command: click.Command) -> dict[str, click.Option]:
    options = (param for param in command.params if isinstance(param, click.Option))
    return {name: option for option in options for name in (*option.opts, *option.secondary_opts)}


class _FlagReader:
    """Translates the words that follow the name of a command."""

    def __init__(self, root: click.Command, path: list[str], rest: list[str], *, is_kubeadm: bool) -> None:
        self._root = root
        self._name = " ".join(path)
        self._command = find_command(root, path) or root
        self._options = _options(self._command)
        self._is_kubeadm = is_kubeadm
        self._seen: dict[click.Option, tuple[str, str]] = {}
        self.rest = collections.deque(rest)
        self.warnings: list[str] = []

    def read(self) -> Iterator[str]:
        """Yield the translated words. Stop at the name of a subcommand, which remains in `rest`."""
        passes_on = isinstance(self._command, click.Group) or any(
            param.type is click.UNPROCESSED for param in self._command.params
        )
        while self.rest and not (self.rest[0] == "phase" and f"{self._name} phase" in table.COMMANDS):
            word = self.rest.popleft()
            if not word.startswith("-"):
                self._check_argument(word)
            if word == "--" or (passes_on and not word.startswith("-")):
                yield from (word, *self.rest)
                self.rest.clear()
            elif word.startswith("-"):
                yield from self._flag(word)
            else:
                yield word

    def _check_argument(self, word: str) -> None:
        for pattern, response in table.ARGUMENTS.items():
            if re.fullmatch(pattern, f"{self._name} {word}"):
                raise errors.UsageProblem(f"unexpected argument `{word}`", hint=response.hint)

    def _unknown(self, word: str) -> list[str]:
        """Read combined short flags, such as `-yi FILE`. After an unknown flag, click reports the line."""
        if word in ("-h", "--help"):
            return [word]
        for end, letter in enumerate(word[1:], 2):
            option = self._options.get(f"-{letter}")
            if option is None and self._find_entry(f"-{letter}"):
                return self._foreign(f"-{letter}")
            if option is None:
                return [word, *(self.rest.popleft() for _ in range(len(self.rest)))]
            if not (option.is_flag or option.count):
                return [word, self.rest.popleft()] if end == len(word) and self.rest else [word]
        return [word]

    def _flag(self, word: str) -> list[str]:
        takes_level = word == "--v" or (word == "-v" and self._is_kubeadm)
        if takes_level and self.rest and _is_level(self.rest[0]):
            word += f"={self.rest.popleft()}"
        if level := _LEVEL.fullmatch(word):
            return ["-vv"] if int(level[1]) >= _LOG_LEVEL else ["-v"] if int(level[1]) else []
        name, has_value, value = word.partition("=")
        option = self._options.get(name)
        if option is None:
            return self._foreign(word)
        if option.is_flag or option.count:
            return self._switch(option, word)
        if not has_value and not self.rest:
            return [word]
        words = [word] if has_value else [word, self.rest.popleft()]
        value = value if has_value else words[1]
        if not self._is_kubeadm:
            return words
        if f"{self._name} {name}" in table.UNSET_IF_EMPTY and not value:
            return []
        if option.name == "output":
            _require_format(option, value)
            return [name, value]
        self._record(option, name, value)
        return words

    def _switch(self, option: click.Option, word: str) -> list[str]:
        """Translate `--flag=true`. `--flag=false` is dropped only if nothing else can turn the flag on."""
        name, _, value = word.partition("=")
        state = _BOOLEANS.get(value) if self._is_kubeadm and not hasattr(option, "field") else None
        variable = variables.name_of(self._name, option)
        is_set = option in self._seen or (variable is not None and variable in os.environ)
        self._seen[option] = name, value
        if state == "false" and is_set:
            others = " or ".join(filter(None, (variable, f"an earlier {name}")))
            raise errors.UsageProblem(f"{word} cannot override {others}", hint="remove one of them")
        return [word] if state is None else [name] if state == "true" else []

    def _record(self, option: click.Option, name: str, value: str) -> None:
        """Raise UsageProblem if an alias and its option, which are separate in kubeadm, disagree."""
        other, earlier = self._seen.setdefault(option, (name, value))
        if other != name and earlier != value and not option.multiple and not {name, other} <= {*option.opts}:
            hint = f"kubeboot uses one value for both; pass it with {option.opts[-1]}"
            raise errors.UsageProblem(f"{other} and {name} have different values", hint=hint)

    def _foreign(self, word: str) -> list[str]:
        name, has_value, value = word.partition("=")
        entry = self._find_entry(name)
        if entry is None:
            return self._unknown(word)
        if name in entry.names.split():
            value = _BOOLEANS.get(value, value) if has_value else "true"
        elif not has_value and self.rest and (self.rest[0] == "-" or not self.rest[0].startswith("-")):
            value = self.rest.popleft()
        elif not has_value:  # the next word may be --dry-run, which must never be dropped
            if not isinstance(entry.response, Refuse):
                raise errors.UsageProblem(
                    f"option `{name}` requires an argument", hint="add it, or omit the option"
                )
            value = word
        match entry.response:
            case Alias(to) if value:
                self._record(self._options[to], name, value)
                return [to, value]
            case Refuse(hint, harmless) if value not in harmless:
                raise errors.UsageProblem(f"no such option `{name}`", hint=hint)
            case Ignore(reason, harmless) if value not in harmless:
                self.warnings.append(f"{name} has no effect: {reason}")
        return []

    def _find_entry(self, name: str) -> table.Flags | None:
        for entry in table.FLAGS:
            in_scope = (
                each in self._options or f"{self._name} ".startswith(f"{each} ") for each in entry.scope
            )
            if name in entry.names.replace("=", "").split() and (not entry.scope or any(in_scope)):
                return entry
        if self._name in table.FIELD_HINTS:
            option = _options(find_command(self._root, ["init"]) or self._root).get(name)
            if field := ".".join(getattr(option, "field", ())):
                return table.Flags(name, Refuse(table.field_hint(self._name, name, field)))
        return None


def _require_format(option: click.Option, value: str) -> None:
    choices = getattr(option.type, "choices", ())
    if value.startswith(table.TEMPLATE_FORMATS) and value not in choices and "json" in choices:
        raise errors.UsageProblem(
            f"this command has no output format `{value.partition('=')[0]}`",
            hint="use `-o json`, and select fields with jq",
        )
