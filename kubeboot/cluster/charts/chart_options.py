"""Selects the values of a Helm chart that become addon options, and assigns a marker to each."""

from __future__ import annotations

import copy
import dataclasses
import re
from collections.abc import Iterable, Mapping
from typing import Any

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.config.addons import ENABLED

_NAME = re.compile(r"[A-Za-z_]\w*")
MARK = "kubeboot-Option-"
"""The prefix of markers. It has mixed case, so that `upper` and `lower` in a chart are noticed."""
_CREDENTIAL = re.compile(r"(password|passphrase|token|(api|access|secret|private)_?key)$", re.IGNORECASE)
_FIRST_NUMBER = 41017
"""The first numeric marker. Numbers from here on are valid ports that nothing uses."""
_TYPES: Mapping[type, str] = {bool: "boolean", int: "number", float: "number", list: "list", dict: "mapping"}


class NotAnOption(Exception):
    """No template reproduces what the chart renders for every value. The message explains why."""


@dataclasses.dataclass(frozen=True)
class ChartOption:
    """An option, and the dotted `path` of the chart value that it sets."""

    name: str
    path: str
    default: Any
    mark: Any
    """A marker of the default's type, which can be recognized in what Helm renders."""

    @property
    def is_credential(self) -> bool:
        """Whether the option's name suggests that its value is secret."""
        return isinstance(self.default, str) and any(map(_CREDENTIAL.search, (self.name, self.path)))

    @property
    def mark_text(self) -> str:
        """The marker as it occurs in a text."""
        return str(next(iter(self.mark)) if isinstance(self.mark, list | dict) else self.mark)

    @property
    def decides(self) -> bool:
        """Whether the chart may have other objects or fields without this value."""
        return isinstance(self.default, bool) or not self.default

    @property
    def another(self) -> Any:  # noqa: ANN401 - of the default's type
        """A value that is not the default."""
        return not self.default if isinstance(self.default, bool) else self.mark

    @property
    def description(self) -> Mapping[str, Any]:
        """The option in addon.yaml."""
        kind = _TYPES.get(type(self.default), "string")
        return {"title": f"the chart's value {self.path}", "type": kind, "default": self.default}


def choose(wanted: Iterable[str], values: Mapping[str, Any]) -> tuple[ChartOption, ...]:
    """Return the options given as PATH or NAME=PATH. Raise UsageProblem if the chart has no such value."""
    found = dict[str, ChartOption]()
    for text in wanted:
        given, _, path = text.rpartition("=")
        name = given or path.removesuffix(f".{ENABLED}").rpartition(".")[2]
        is_taken = name in found or name == ENABLED or hasattr(found, name)  # as templates find the latter
        if is_taken or not _NAME.fullmatch(name):
            raise errors.UsageProblem(
                f"--option {text}: the name `{name}` {'is already taken' if is_taken else 'is invalid'}",
                hint=f"the name comes first: --option {arg(path, own=True)}={arg(given, own=True)}"
                if given and not is_taken and _NAME.fullmatch(path)
                else "choose another name, of letters, digits and underscores: "
                f"--option NAME={arg(path, own=True)}",
                reason="KB_ADDON",
            )
        default = _look_up(values, path)
        default = "" if default is None else default
        found[name] = ChartOption(name, path, default, _mark(len(found), default))
    return tuple(found.values())


def _mark(index: int, default: object) -> Any:  # noqa: ANN401 - of the default's type
    text = f"{MARK}{index}-x"
    if isinstance(default, bool):
        return True
    if isinstance(default, int | float):
        return _FIRST_NUMBER + index
    if isinstance(default, dict):
        return {text: text}
    return [text] if isinstance(default, list) else text


def _look_up(values: Mapping[str, Any], path: str) -> Any:  # noqa: ANN401 - YAML's
    found: Any = values
    try:
        for part in path.split("."):
            found = found[_key(found, part)]
    except (LookupError, TypeError, ValueError):
        raise errors.UsageProblem(
            f"the chart has no value `{path}`",
            hint="`helm show values CHART.tgz` lists the chart's values, and --values FILE can add one",
            reason="KB_ADDON",
        ) from None
    return found


def overlay(values: Mapping[str, Any], changes: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the overlay that changes `values` at these paths. It has whole lists: Helm replaces them."""
    changed = copy.deepcopy({top: values[top] for top in {path.partition(".")[0] for path in changes}})
    for path, value in changes.items():
        *parents, last = path.split(".")
        place: Any = changed
        for part in parents:
            place = place[_key(place, part)]
        key = _key(place, last)
        below = place[key]
        if isinstance(value, dict) and isinstance(below, dict):
            value = dict.fromkeys(below) | value  # Helm merges mappings, and null removes
        place[key] = value
    return changed


def _key(place: object, part: str) -> str | int:
    return int(part) if isinstance(place, list) else part
