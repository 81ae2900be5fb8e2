"""Checks the settings of a component against tables of rules."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any

from kubeboot.config import derived, syntax
from kubeboot.config.component_schema import Schema
from kubeboot.config.problems import FieldPath, Problem, did_you_mean, quote_value


@dataclasses.dataclass(frozen=True)
class ComponentSettings:
    """The user's settings of a component over its defaults; `gates` are its effective feature gates."""

    section: str
    values: Mapping[str, Any]
    defaults: Mapping[str, Any]
    gates: Mapping[str, object]
    schema: Schema

    def value(self, field: str) -> Any:  # noqa: ANN401 - another program's
        """Return the effective value. To the component, "" and a zero duration mean the default."""
        value, default = (derived.value_at(each, field) for each in (self.values, self.defaults))
        if value == "0" and not default:  # This need not be a duration: it also names the first CPU.
            return value
        if value in (None, "") or (isinstance(value, str) and syntax.parse_go_duration(value) == 0):
            return default
        return value

    def is_given(self, field: str) -> bool:
        """Return whether the user set the field."""
        return derived.value_at(self.values, field) is not None

    def path(self, field: str) -> FieldPath:
        """Return the path of a field, whose name contains dots if it is nested."""
        return (self.section, *field.split("."))


@dataclasses.dataclass(frozen=True)
class Rule:
    """A condition for the values of some fields; `{0}` in the message is the value of the first one.

    A violation is reported for the first field that the user set; defaults alone are not checked.
    """

    fields: tuple[str, ...]
    is_valid: Callable[..., object]
    message: str
    fix: str | None = None


def check(
    settings: ComponentSettings,
    rules: Iterable[Rule],
    ranges: Mapping[str, tuple[float, float]],
    choices: Mapping[str, Collection[str]],
    gated: Mapping[str, str],
    broken: Collection[str],
) -> Iterator[Problem]:
    """Yield all problems, except for fields in `broken`, whose values have the wrong type."""
    for field, (low, high) in ranges.items():
        value: Any = derived.value_at(settings.values, field)
        if value is not None and _top(field) not in broken and not low <= value <= high:
            limit = f"at least {low:g}" if value < low else f"at most {high:g}"
            yield Problem(settings.path(field), f"must be {limit}, but is {quote_value(value)}")
    for field, known in choices.items():
        value = derived.value_at(settings.values, field)
        if value and _top(field) not in broken and value not in known:
            fix = did_you_mean(str(value), known)
            yield Problem(settings.path(field), f"{quote_value(value)} is not one of {', '.join(known)}", fix)
    for field, gate in gated.items():
        is_asked = settings.is_given(field) and derived.value_at(settings.values, field) is not False
        if is_asked and not settings.schema.is_on(gate, settings.gates):
            message = f"requires the feature gate {gate}, which is disabled"
            yield Problem(settings.path(field), message, f"remove the line, or enable {gate}")
    for rule in rules:
        if any(_top(field) in broken for field in rule.fields):
            continue
        values = [settings.value(field) for field in rule.fields]
        set_field = next((field for field in rule.fields if settings.is_given(field)), None)
        if set_field is not None and not rule.is_valid(*values):
            message = rule.message.format(*(quote_value(value).strip("`") for value in values))
            yield Problem(settings.path(set_field), message, rule.fix)


def _top(field: str) -> str:
    return field.partition(".")[0]
