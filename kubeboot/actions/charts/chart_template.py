"""Converts the objects of a Helm chart to a template with options.

Helm renders the chart with a marker in place of each option's value, and the template refers to the option
wherever its marker appears. The chart is also rendered with other values of each option, and the lines that
differ become conditional. Finally, the template's objects are compared with Helm's.
"""

from __future__ import annotations

import collections
import dataclasses
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from kubeboot import render
from kubeboot.actions.charts import chart_checksums, chart_conditions, chart_expressions, chart_thresholds
from kubeboot.actions.charts.chart_conditions import Edit
from kubeboot.actions.charts.chart_options import ChartOption, NotAnOption
from kubeboot.actions.charts.chart_secrets import Place
from kubeboot.actions.charts.chart_thresholds import Objects
from kubeboot.config import kubernetes_yaml
from kubeboot.kube.records.addon_records import ObjectKey

Render = Callable[[Mapping[str, Any]], Objects]
"""The chart's objects with these values at their paths."""


@dataclasses.dataclass(frozen=True)
class Template:
    """The text of a template, and the names of the options whose values reach a Secret."""

    text: str
    secret_options: frozenset[str] = frozenset()


def write(rendered: Render, options: Sequence[ChartOption]) -> Template:
    """Return the template. Raise NotAnOption if it would not produce the objects that Helm renders."""
    if options:
        return _Writer(rendered, options).write()
    return Template("".join(map(chart_expressions.constant, rendered({}).values())).removeprefix("---\n"))


class _Writer:
    def __init__(self, rendered: Render, options: Sequence[ChartOption]) -> None:
        self._rendered, self._options = rendered, options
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
        return Template(text.removeprefix("---\n"), frozenset(self._secret_options()))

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
        constant = {key: obj for key, obj in self._marked.items() if key not in variable}
        others = {option.path: option.another for option in self._options}
        alone = ({path: value} for path, value in others.items())
        for values in ({}, *alone, others, *map(self._unmarked, self._options)):
            options = {option.name: values.get(option.path, option.default) for option in self._options}
            try:
                text = render.untrusted_template("".join(variable.values()), options=options)
                made = {ObjectKey.of(obj): obj for obj in kubernetes_yaml.load_all(text, compatible=True)}
            except (ValueError, KeyError, TypeError):
                raise NotAnOption("the lines that depend on this value do not form valid objects") from None
            chart_thresholds.require_same(
                self._objects(values), constant | {**self._with_checksum_tokens(made)}
            )

    def _secret_options(self) -> Iterator[str]:
        def content(objects: Objects) -> list[object]:
            return [
                (obj.get("data"), obj.get("stringData")) for k, obj in objects.items() if k.kind == "Secret"
            ]

        for option in self._options:
            is_switch = isinstance(option.default, bool)
            if not is_switch and content(self._marked) != content(self._objects(self._unmarked(option))):
                yield option.name
