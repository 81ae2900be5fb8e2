"""Reads a unit's files as systemd does: the unit file, its drop-ins, its environment and its command line.

Files that a run will write can be laid over those of the machine, which gives the unit as it will be. The
rules are those of systemd.unit(5), systemd.syntax(7), systemd.exec(5) and systemd.service(5). Specifiers such
as %H are not resolved.
"""

from __future__ import annotations

import dataclasses
import functools
import re
from collections.abc import Iterable, Iterator, Mapping
from types import MappingProxyType

from kubeboot.host import batch_reads
from kubeboot.host.api import HostView

SEARCH_PATH = (
    "/etc/systemd/system.control",
    "/run/systemd/system.control",
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
)
"""A file hides those of the same name in later directories."""

_DEPENDENCIES = re.compile(
    r"After|Before|BindsTo|Conflicts|OnFailure|PartOf|Requires|Requisite|Upholds|Wants|\w+MountsFor|\w+edBy"
)
"""Lists of words that an empty assignment does not reset."""
_LISTS = re.compile(
    r"(Exec|Condition|Assert|IPAddress)\w+|\w*Environment(File)?|\w+Paths|Documentation|DeviceAllow"
    r"|CPUAffinity|\w*Capabilit\w+|SupplementaryGroups|SystemCallFilter"
)
"""Directives whose assignments accumulate. Of any other, the last assignment counts."""
_QUOTED = r"""\\.|"(?:\\.|[^"\\])*"|'[^']*'"""
_WORD = re.compile(rf"(?:{_QUOTED}|\S)+", re.DOTALL)
_ASSIGNMENT = re.compile(
    r"""^[ \t]*(\w+)[ \t]*=((?:[ \t]*(?:"(?:\\.|[^"\\])*"|'[^']*'))*)[ \t]*((?:\\.|[^\\\n])*)""",
    re.MULTILINE | re.DOTALL,
)
"""A name, quoted parts, and the rest of the line, in which quotes are ordinary characters."""
_NO_FILES: Mapping[str, bytes] = MappingProxyType({})


@dataclasses.dataclass(frozen=True)
class Assignment:
    """A value, and the file that assigns it."""

    value: str
    path: str


@dataclasses.dataclass(frozen=True)
class UnitSettings:
    """The effective settings of a unit, after systemd has merged all its files."""

    paths: tuple[str, ...]
    """The unit file and its drop-ins, in the order in which they are read."""
    directives: Mapping[tuple[str, str], tuple[Assignment, ...]]
    """By section and name. A dependency such as `After` has one assignment for each unit that it names."""
    environment: Mapping[str, Assignment]
    """The variables from `Environment` and from each `EnvironmentFile`."""

    def values(self, section: str, name: str) -> tuple[str, ...]:
        """Return the values of a directive; empty if it is not set."""
        return tuple(each.value for each in self.directives.get((section, name), ()))

    @property
    def command(self) -> tuple[str, ...]:
        """The program and the arguments of `ExecStart`, with variables replaced."""
        return tuple(word.value for word in self.command_words())

    def command_words(self) -> Iterator[Assignment]:
        """Return the same words, each with the file that it comes from."""
        for line in self.directives.get(("Service", "ExecStart"), ())[-1:]:
            for word in split_words(line.value.lstrip("-@:+!").replace("%%", "%")):
                if not re.fullmatch(r"\$\w+", word):
                    yield Assignment(re.sub(r"\$\$|\$\{(\w+)\}", self._expand, word), line.path)
                elif variable := self.environment.get(word[1:]):
                    yield from (Assignment(each, variable.path) for each in split_words(variable.value))

    def _expand(self, reference: re.Match[str]) -> str:
        return self.environment.get(reference[1], Assignment("", "")).value if reference[1] else "$"


def read_unit(host: HostView, name: str, planned: Mapping[str, bytes] = _NO_FILES) -> UnitSettings:
    """The settings of a unit such as `kubelet.service`. `planned`: files that will be written, by path."""
    return batch_reads.fetch_and_read(host, lambda: _read_unit(host, name, planned))


def _read_unit(host: HostView, name: str, planned: Mapping[str, bytes]) -> UnitSettings:
    candidates = [f"{directory}/{name}" for directory in SEARCH_PATH]
    texts = _read_files(host, (*candidates, *_find_drop_ins(host, name, planned)), planned)
    hidden = [path for path in candidates if path in texts][1:]
    texts = {path: text for path, text in texts.items() if path not in hidden}
    directives = _merge(texts)
    environment = {
        variable: Assignment(value.replace("%%", "%"), line.path)
        for line in directives.get(("Service", "Environment"), ())
        for variable, is_assigned, value in (word.partition("=") for word in split_words(line.value))
        if is_assigned
    }
    files = [each.value.removeprefix("-") for each in directives.get(("Service", "EnvironmentFile"), ())]
    contents = _read_files(host, files, planned)
    for path in files:
        variables = parse_environment(contents.get(path, ""))
        environment |= {variable: Assignment(value, path) for variable, value in variables.items()}
    return UnitSettings(tuple(texts), directives, environment)


def _find_drop_ins(host: HostView, name: str, planned: Iterable[str]) -> list[str]:
    """Return the drop-ins of the unit and of its unit type, sorted by file name."""
    directories = [f"{root}/{owner}.d" for owner in (name, name.rpartition(".")[2]) for root in SEARCH_PATH]
    listings = batch_reads.read_together(functools.partial(host.listdir, each) for each in directories)
    found: dict[str, str] = {}
    for directory, names in zip(directories, listings, strict=True):
        new = (path.removeprefix(f"{directory}/") for path in planned if path.startswith(f"{directory}/"))
        for file in (*names, *new):
            if file.endswith(".conf") and not file.startswith("."):
                found.setdefault(file, f"{directory}/{file}")
    return [found[file] for file in sorted(found)]


def _read_files(host: HostView, paths: Iterable[str], planned: Mapping[str, bytes]) -> dict[str, str]:
    """Return the text of the files that exist or are planned."""
    wanted = tuple(paths)
    stored = batch_reads.read_together(functools.partial(host.read, path) for path in wanted)
    contents = {path: planned.get(path, data) for path, data in zip(wanted, stored, strict=True)}
    return {
        path: data.decode("utf-8-sig", errors="replace").replace("\r\n", "\n")
        for path, data in contents.items()
        if data is not None
    }


def _merge(texts: Mapping[str, str]) -> dict[tuple[str, str], tuple[Assignment, ...]]:
    merged: dict[tuple[str, str], tuple[Assignment, ...]] = {}
    for path, text in texts.items():
        for section, name, value in _parse_unit(text):
            earlier = merged.get((section, name), ())
            if _DEPENDENCIES.fullmatch(name):
                merged[section, name] = (*earlier, *(Assignment(word, path) for word in value.split()))
            elif value:
                merged[section, name] = (*(earlier if is_list(name) else ()), Assignment(value, path))
            else:
                merged[section, name] = ()
    return {key: values for key, values in merged.items() if values}


def is_list(directive: str) -> bool:
    """Return whether a further assignment adds to the directive instead of replacing its value."""
    return bool(_LISTS.fullmatch(directive) or _DEPENDENCIES.fullmatch(directive))


def _parse_unit(text: str) -> Iterator[tuple[str, str, str]]:
    """Section, name and value of each assignment. Comments may interrupt a continued line."""
    lines = (line for line in text.split("\n") if not line.lstrip().startswith(("#", ";")))
    section = ""
    for line in "\n".join(lines).replace("\\\n", " ").split("\n"):
        name, is_assigned, value = (part.strip() for part in line.partition("="))
        if name.startswith("["):
            section = name.strip("[]")
        elif is_assigned and section:
            yield section, name, value


def parse_environment(text: str) -> dict[str, str]:
    """Return the variables in an environment file."""
    return {
        name: "".join(split_words(quoted)) + re.sub(r"\\\n|\\(.)", r"\1", rest).rstrip()
        for name, quoted, rest in _ASSIGNMENT.findall(text)
    }


def split_words(text: str) -> list[str]:
    """Return the words of a command line or of a variable, without their quotes."""
    return [re.sub(_QUOTED, _unquote, word, flags=re.DOTALL) for word in _WORD.findall(text)]


def _unquote(part: re.Match[str]) -> str:
    text = part[0]
    if text.startswith("\\"):
        return text[1:]
    return text[1:-1] if text.startswith("'") else re.sub(r'\\\n|\\(["\\`$])', r"\1", text[1:-1])
