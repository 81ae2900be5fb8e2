"""Differences between two documents, and the rules that allow some of them."""

from __future__ import annotations

import dataclasses
import functools
import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping

Path = tuple[str, ...]
_LONGEST_VALUE, _LONGEST_SUMMARY = 120, 30
_SUMMARIZED = {
    **dict.fromkeys(("annotations", "env", "initContainers", "volumes", "volumeMounts"), 2),
    **dict.fromkeys(("affinity", "lifecycle", "paths", "securityContext", "users"), 1),
    **dict.fromkeys(("livenessProbe", "readinessProbe", "startupProbe"), 1),
}
"""Fields whose details a summary leaves out, with the number of names that it shows."""


@dataclasses.dataclass(frozen=True)
class Subject:
    """Something that is compared, with the name and the fix of the error for its differences."""

    name: str
    finding: str
    fix: str


@dataclasses.dataclass(frozen=True)
class Difference:
    """A field that would change. None stands for a field that is not set."""

    subject: Subject
    path: Path
    before: object
    after: object
    is_patched: bool = False

    @property
    def is_secret(self) -> bool:
        """Whether the values are hidden: those of patches, environment variables and kubeconfig users."""
        return self.is_patched or "env" in self.path or "users" in self.path

    @property
    def field(self) -> str:
        """The field's name in rules and messages."""
        return field_name(self.path)

    @property
    def summary(self) -> str:
        """A short description, which is the same for all fields of one volume, probe or similar."""
        field = re.sub(r"^containers\.[^.]+\.(command\.)?", "", self.field)
        for number, name in enumerate(self.path):
            if name in _SUMMARIZED:
                return " ".join(self.path[number : number + _SUMMARIZED[name]])
        old, new = (
            _format(each).rpartition(":")[2] if field == "image" else _format(each)
            for each in (self.before, self.after)
        )
        if self.after is None:
            return f"no {field}"
        if self.is_secret or len(old + new) > _LONGEST_SUMMARY or self.after in ("created", "set"):
            return field
        return f"{field}={new}" if self.before is None else f"{field} {old} -> {new}"

    def __str__(self) -> str:
        if self.is_secret:
            verb = "added" if self.before is None else "removed" if self.after is None else "changed"
            return f"{self.field} is {verb}"
        return f"{self.field}: {_format(self.before)} -> {_format(self.after)}"


def field_name(path: Path) -> str:
    """Return the dotted name. Fields of a pod's spec have the same name in a Pod and in a workload."""
    return ".".join(path).removeprefix("spec.template.").removeprefix("spec.")


def _format(value: object) -> str:
    if value is None:
        return "(not set)"
    is_plain = isinstance(value, str) and value and value.isprintable()
    text = str(value) if is_plain else json.dumps(value, default=str)
    return text if len(text) <= _LONGEST_VALUE else f"{text[:_LONGEST_VALUE]}..."


def between(subject: Subject, before: object, after: object, path: Path = ()) -> Iterator[Difference]:
    """Yield each field that differs. Mappings are compared field by field, and lists as a whole."""
    old, new = ({} if each is None else each for each in (before, after))
    if isinstance(old, Mapping) and isinstance(new, Mapping):
        for name in dict.fromkeys((*old, *new)):
            yield from between(subject, old.get(name), new.get(name), (*path, str(name)))
    elif before != after:
        yield Difference(subject, path, before, after)


Condition = Callable[[Difference], bool]


def was(*values: object) -> Condition:
    """Return a condition that a field currently has one of these values. Any other was set by the user."""
    return lambda difference: difference.before in values


def always(difference: Difference) -> bool:
    """Accept any difference. This is the condition for a field whose current value does not matter."""
    return True


ADDED = was(None)


@dataclasses.dataclass(frozen=True)
class Rule:
    """Allows differences for a reason. Subjects and fields are patterns with `*`, and `|` between several."""

    reason: str
    subjects: str
    fields: Mapping[str, Condition]
    is_patch: bool = False

    def allows(self, difference: Difference) -> bool:
        return matches(difference.subject.name, self.subjects) and any(
            matches(difference.field, patterns) and holds(difference)
            for patterns, holds in self.fields.items()
        )


def matches(name: str, patterns: str) -> bool:
    """Return whether one of the patterns matches the name, or a field that contains it."""
    return _compile(patterns).match(f"{name}.") is not None


@functools.cache
def _compile(patterns: str) -> re.Pattern[str]:
    return re.compile("|".join(re.escape(f"{each}.").replace(r"\*", ".*") for each in patterns.split("|")))


def find_rule(difference: Difference, rules: Iterable[Rule]) -> Rule | None:
    """Return the first rule that allows the difference."""
    return next((rule for rule in rules if rule.allows(difference)), None)
