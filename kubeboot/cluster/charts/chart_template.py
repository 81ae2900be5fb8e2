"""Converts the objects of a Helm chart to a template with options.

Helm renders the chart with a marker in place of each option's value, and the template refers to the option
wherever its marker appears. The chart is also rendered with other values of each option, and the lines that
differ become conditional. Finally, the template's objects are compared with Helm's.
"""

from __future__ import annotations

import collections
import dataclasses
import functools
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from kubeboot.base import errors, templating
from kubeboot.cluster.charts import (
    chart_checksums,
    chart_conditions,
    chart_expressions,
    chart_limits,
    chart_sources,
    chart_thresholds,
)
from kubeboot.cluster.charts.chart_conditions import Edit
from kubeboot.cluster.charts.chart_limits import Limits
from kubeboot.cluster.charts.chart_options import ChartOption, NotAnOption
from kubeboot.cluster.charts.chart_secrets import Place
from kubeboot.cluster.charts.chart_thresholds import Objects
from kubeboot.cluster.charts.renderings import Renderings
from kubeboot.config import kubernetes_yaml
from kubeboot.kube.records.addon_records import ObjectKey


@dataclasses.dataclass(frozen=True)
class Template:
    """The text of a template, the options whose values reach a Secret, and the limits of the options."""

    text: str
    secret_options: frozenset[str] = frozenset()
    limits: Mapping[str, Limits] = dataclasses.field(default_factory=dict)


def write(renderings: Renderings) -> Template:
    """Return the template. Raise NotAnOption if it would not produce the objects that Helm renders."""
    if renderings.options:
        return _Writer(renderings).write()
    documents = map(chart_expressions.constant, renderings.objects({}).values())
    return Template("".join(documents).removeprefix("---\n"))


class _Writer:
    def __init__(self, renderings: Renderings) -> None:
        self._renderings, self._rendered = renderings, renderings.objects
        self._options = options = renderings.options
        self._expressions = chart_expressions.Expressions(options)
        self._marks = {option.path: option.mark for option in options}
        self._checksums = dict(self._checksum_tokens())
        self._marked = self._objects(self._marks)

    def write(self) -> Template:
        edits = collections.defaultdict[ObjectKey, list[Edit]](list)
        for option in self._options:
            for key, edit in self._edits(option):
                edits[key].append(edit)
        others = [self._objects(self._unmarked(option)) for option in self._options]
        keys = list(dict.fromkeys((*self._marked, *edits)))
        changing = {*edits, *(place[0] for place in self._checksums)}
        variable = {
            key: self._document(key, edits[key])
            for key in keys
            if key in changing or any(other.get(key) != self._marked[key] for other in others)
        }
        self._verify(variable)
        text = "".join(variable.get(key) or chart_expressions.constant(self._marked[key]) for key in keys)
        return Template(text.removeprefix("---\n"), frozenset(self._secret_options()), self._limits(variable))

    def _unmarked(self, option: ChartOption) -> Mapping[str, Any]:
        """Return the markers of all other options, with this option set to its default or to false."""
        return {**self._marks, option.path: False if isinstance(option.default, bool) else option.default}

    def _objects(self, values: Mapping[str, Any]) -> Objects:
        return self._with_checksum_tokens(self._rendered(values))

    def _with_checksum_tokens(self, objects: Objects) -> Objects:
        return {key: chart_checksums.replace(obj, self._checksums) for key, obj in objects.items()}

    def _checksum_tokens(self) -> Iterator[tuple[Place, str]]:
        """Replace each checksum that depends on options with a hash of exactly those options."""

        def checksums(values: Mapping[str, Any]) -> dict[Place, str]:
            return dict(each for obj in self._rendered(values).values() for each in chart_checksums.find(obj))

        marked = checksums(self._marks)
        unmarked = {option.name: checksums(self._unmarked(option)) for option in self._options}
        for place, checksum in marked.items():
            names = [name for name, found in unmarked.items() if found.get(place, checksum) != checksum]
            if names and not self._expressions.is_mark(checksum):
                inputs = ", ".join((f'"{checksum}"', *(f"options.{name}" for name in names)))
                yield place, self._expressions.token(f"[{inputs}] | tojson(sort_keys=true) | sha256 | quoted")

    def _edits(self, option: ChartOption) -> Iterator[tuple[ObjectKey, Edit]]:
        if type(option.default) is int:
            samples = chart_thresholds.sample(
                option, lambda n: self._objects({**self._marks, option.path: n})
            )
            numbers = collections.defaultdict[tuple[ObjectKey, Edit], set[int]](set)
            for number, objects in samples.items():
                for difference in self._differences(objects):
                    numbers[difference].add(number)
            for (key, edit), excluded in numbers.items():
                condition = chart_thresholds.condition(option, excluded, samples)
                yield key, dataclasses.replace(edit, condition=condition)
        elif option.decides:
            for key, edit in self._differences(self._objects(self._unmarked(option))):
                yield key, dataclasses.replace(edit, condition=f"options.{option.name}")

    def _differences(self, objects: Objects) -> Iterator[tuple[ObjectKey, Edit]]:
        for key in {**self._marked, **objects}:
            marked, other = self._marked.get(key), objects.get(key)
            if marked != other:
                lines = map(self._expressions.lines, (marked, other))
                yield from ((key, edit) for edit in chart_conditions.compare(*lines))

    def _document(self, key: ObjectKey, edits: Sequence[Edit]) -> str:
        lines = chart_conditions.with_conditions(self._expressions.lines(self._marked.get(key)), edits)
        return "".join(map(self._expressions.insert, lines))

    def _verify(self, variable: Mapping[ObjectKey, str]) -> None:
        """Compare with Helm: the defaults, and other values for each option alone and for all of them."""
        others = {option.path: option.another for option in self._options}
        alone = ({path: value} for path, value in others.items())
        for values in ({}, *alone, others, *map(self._unmarked, self._options)):
            chart_thresholds.require_same(self._objects(values), self._made(variable, values))

    def _made(self, variable: Mapping[ObjectKey, str], values: Mapping[str, Any]) -> Objects:
        """Return the objects that the template produces."""
        constant = {key: obj for key, obj in self._marked.items() if key not in variable}
        options = {option.name: values.get(option.path, option.default) for option in self._options}
        try:
            text = templating.untrusted_template("".join(variable.values()), options=options)
            made = {ObjectKey.of(obj): obj for obj in kubernetes_yaml.load_all(text, compatible=True)}
        except (ValueError, KeyError, TypeError):
            raise NotAnOption("the lines that depend on this value do not form valid objects") from None
        return {**constant, **self._with_checksum_tokens(made)}

    def _agrees(self, variable: Mapping[ObjectKey, str], values: Mapping[str, Any]) -> bool:
        try:
            return self._made(variable, values) == self._with_checksum_tokens(self._renderings.trial(values))
        except (NotAnOption, errors.ConfigInvalid):
            return False

    def _limits(self, variable: Mapping[ObjectKey, str]) -> Mapping[str, Limits]:
        """Find the limits of each option, and check that they also hold when the other options change."""

        def agrees(option: ChartOption, value: object) -> bool:
            return self._agrees(variable, {**self._marks, option.path: value})

        limits, hardest = {}, {}
        for option in self._options:
            if isinstance(option.mark, str | list | dict):
                self._renderings.progress(f"testing which characters the chart preserves in {option.path}")
                literals = chart_sources.literals(self._renderings.chart.path, option.path)
                limits[option.name] = chart_limits.find(option, functools.partial(agrees, option), literals)
                hardest[option.path] = limits[option.name].hardest
        if limits and self._options[1:]:
            together = self._marks | hardest
            without_one = (together | {o.path: self._unmarked(o)[o.path]} for o in self._options)
            if not all(self._agrees(variable, values) for values in (hardest, together, *without_one)):
                raise NotAnOption("how the chart encodes or shortens one value depends on another")
        return limits

    def _secret_options(self) -> Iterator[str]:
        def content(objects: Objects) -> list[object]:
            return [
                (obj.get("data"), obj.get("stringData")) for k, obj in objects.items() if k.kind == "Secret"
            ]

        for option in self._options:
            is_switch = isinstance(option.default, bool)
            if not is_switch and content(self._marked) != content(self._objects(self._unmarked(option))):
                yield option.name
