"""Reads a page as the things that its reader does: type commands, write files, and meet events."""

from __future__ import annotations

import dataclasses
import itertools
import re
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import yaml

TOP = Path(__file__).parents[2]
README = TOP / "README.md"
ALL = (README, *sorted((TOP / "docs").glob("*.md")))
_TASKS = "quick-start add-machines ha publish access backup upgrade os repair remove"
STORY = tuple(TOP / f"docs/{name}.md" for name in _TASKS.split())
"""Each of these pages continues with the cluster, the files and the variables of the one before it."""
NETWORK = "10.0.0."
MACHINES = {f"node-{number}": f"{NETWORK}{10 + number}" for number in range(1, 7)}
HOME, DIRECTORY = "/home/ops", "cluster"
UPDATES = ("linux-image-amd64", "vim")

_BLOCK = re.compile(
    r"^(?P<notes>(?: *<!-- .* -->\n\s*?)*)^(?P<indent> *)```(?P<language>\w*).*\n(?P<text>(?:.*\n)*?) *```$",
    re.MULTILINE,
)
_NOTE = re.compile(r"<!-- (exit|meanwhile:|merge into|save as|vagrant/record:) (.*) -->")
_ANSWERS = {r"type `yes`: ": "yes", r"passphrase[^:\n]*: ": "correct horse battery staple"}


@dataclasses.dataclass(frozen=True)
class Command:
    """A command line and its documented result. `start` is the index of the page's line after the command."""

    line: str
    output: tuple[str, ...]
    status: int
    start: int
    indent: str


@dataclasses.dataclass(frozen=True)
class File:
    name: str
    text: str
    is_merged: bool

    def write(self, directory: Path) -> None:
        path, text = directory / self.name, self.text
        if self.is_merged:
            old = path.read_text()
            comments = "".join(itertools.takewhile(lambda line: line[0] == "#", old.splitlines(True)))
            text = comments + yaml.dump(_merged(yaml.safe_load(old), yaml.safe_load(text)), sort_keys=False)
        path.write_text(text)


@dataclasses.dataclass(frozen=True)
class Event:
    """Something that happens to the machines, such as `10.0.0.13 is lost`."""

    text: str


Action = Command | File | Event


def parse(page: str) -> list[Action]:
    """Return the page's actions. Raise ValueError for an example or a note that would be ignored."""
    if stray := _NOTE.search(_BLOCK.sub("", page)):
        raise ValueError(f"{stray[0]} is not directly before a block")
    actions: list[Action] = []
    for block in _BLOCK.finditer(page):
        text, notes = textwrap.dedent(block["text"]), _NOTE.findall(block["notes"])
        if len(notes) != block["notes"].count("<!--"):
            raise ValueError(f"unknown note: {block['notes']}")
        for kind, value in notes:
            if kind not in ("exit", "vagrant/record:"):
                actions.append(Event(value) if kind == "meanwhile:" else File(value, text, "merge" in kind))
        if block["language"] == "console" and text.startswith("$ "):
            *others, last = _commands(text, page.count("\n", 0, block.start("text")), block["indent"])
            actions += (*others, dataclasses.replace(last, status=int(dict(notes).get("exit", 0))))
        elif block["language"] == "console" or re.search(r"(?m)^\$ ", text):
            raise ValueError(f"a console block begins with `$ `, and no other block has this prompt:\n{text}")
    return actions


def _commands(text: str, first: int, indent: str) -> Iterator[Command]:
    for found in re.finditer(r"(?m)^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", text):
        line, output = re.sub(r" *\\\n *", " ", found[1]), tuple(found[2].rstrip().splitlines())
        yield Command(line, output, 0, first + text.count("\n", 0, found.start(2)), indent)


def screen_lines(page: str) -> Iterator[str]:
    """Yield the lines of all blocks that can show output, whether or not a test runs them."""
    for block in _BLOCK.finditer(page):
        if block["language"] in ("", "console", "text"):
            yield from block["text"].splitlines()


def with_outputs(page: str, outputs: Mapping[Command, Sequence[str]]) -> str:
    """Return the page with these outputs after its commands."""
    lines = page.split("\n")
    for command in sorted(outputs, key=lambda command: -command.start):
        new = [f"{command.indent}{line}".rstrip() for line in outputs[command]]
        lines[command.start : command.start + len(command.output)] = new
    return "\n".join(lines)


def answer(screen: str) -> str:
    """Return what the reader types if the screen ends with a question, or else an empty string."""
    return next((f"{text}\n" for ending, text in _ANSWERS.items() if re.search(rf"{ending}\Z", screen)), "")


def _merged(old: Any, new: Any) -> Any:
    if not (isinstance(old, dict) and isinstance(new, dict)):
        return new
    return old | {key: _merged(old.get(key), value) for key, value in new.items()}
