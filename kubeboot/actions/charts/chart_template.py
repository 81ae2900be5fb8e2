"""From the objects of a Helm chart to a template with options.

Helm renders the chart with a mark instead of each option's value: where a mark is, the template names the
option. Where an option decides what is there at all, the chart is rendered without it too, and the lines that
differ depend on the option.
"""

from __future__ import annotations

import dataclasses
import difflib
import hashlib
import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from kubeboot import errors, render
from kubeboot.actions.charts.chart_options import ChartOption
from kubeboot.components.optional_addons.objects import WORKLOADS
from kubeboot.kube.addon_records import ObjectKey
from kubeboot.kube.api import Object

Render = Callable[[Mapping[str, Any]], Sequence[Object]]
"""The chart's objects with these values at their paths."""
_JINJA = re.compile(r"\{[{%#]")
_ITEM = re.compile(r"(?P<indent> *)(?:- (?P<item>\S+)|(?P<pair>\S+): (?P=pair))\n")
"""The line of an option's mark in a list, or in a mapping."""
_CHECKSUM = "checksum/"
"""Charts give pods such annotations to restart them when their configuration changes."""


def steady(rendered: Render) -> Render:
    """The same, with what each rendering makes anew, such as passwords, as it was at first."""
    first, second = ({ObjectKey.of(obj): obj for obj in rendered({})} for _ in range(2))

    def render_steadily(values: Mapping[str, Any]) -> Sequence[Object]:
        return [
            _as_at_first(obj, first.get(ObjectKey.of(obj), obj), second.get(ObjectKey.of(obj), obj))
            for obj in rendered(values)
        ]

    return render_steadily


def _as_at_first(value: Any, first: Any, second: Any) -> Any:  # noqa: ANN401 - YAML's
    if first == second:
        return value
    if isinstance(value, dict) and isinstance(first, dict) and isinstance(second, dict):
        return {
            key: _as_at_first(inner, first.get(key, inner), second.get(key, inner))
            for key, inner in value.items()
        }
    if isinstance(value, list) and isinstance(first, list) and len(value) == len(first) == len(second):
        return [_as_at_first(*each) for each in zip(value, first, second, strict=True)]
    return first


def without_checksums(obj: Object) -> Object:
    """The object without the checksums of its pods' configuration."""
    return _with_checksums(obj, None)


def _with_checksums(obj: Object, checksum: str | None) -> Object:
    if obj["kind"] not in WORKLOADS:
        return obj
    spec, pod = obj["spec"], obj["spec"]["template"]
    annotations = (pod.get("metadata") or {}).get("annotations") or {}
    if not any(key.startswith(_CHECKSUM) for key in annotations):
        return obj
    changed = {
        key: checksum if key.startswith(_CHECKSUM) else value
        for key, value in annotations.items()
        if checksum is not None or not key.startswith(_CHECKSUM)
    }
    return {
        **obj,
        "spec": {**spec, "template": {**pod, "metadata": {**pod["metadata"], "annotations": changed}}},
    }


@dataclasses.dataclass(frozen=True)
class _Edit:
    """These lines of an object, from `start` to `end`, are others without the option."""

    start: int
    end: int
    option: str
    without: Sequence[str]


class ChartTemplate:
    """The template of a chart's objects with these options."""

    def __init__(self, options: Sequence[ChartOption]) -> None:
        self._options = options
        self._expressions = dict[str, str]()
        self._names = {
            str(next(iter(option.mark)) if isinstance(option.mark, list | dict) else option.mark): option.name
            for option in options
            if not isinstance(option.mark, bool)
        }
        self._lists = {
            str(next(iter(option.mark))) for option in options if isinstance(option.mark, list | dict)
        }
        self._mark = re.compile("|".join(map(re.escape, self._names)) or r"(?!)")
        self._checksum = ""

    def text(self, rendered: Render) -> str:
        """The template's text; ConfigInvalid if two options decide about the same lines."""
        marks = {option.path: option.mark for option in self._options}
        if self._options:
            plain = json.dumps([without_checksums(obj) for obj in rendered({})])
            digest = hashlib.sha256(plain.encode()).hexdigest()[:12]
            self._checksum = self._token(f'("{digest} " ~ (options | tojson)) | quoted')
        whole = self._documents(rendered(marks))
        edits = dict[str, list[_Edit]]()
        for option in self._options:
            if option.decides:
                nothing = False if isinstance(option.default, bool) else option.default
                without = self._documents(rendered({**marks, option.path: nothing}))
                for key in {**whole, **without}:
                    found = _compare(option.name, whole.setdefault(key, []), without.get(key, []))
                    edits.setdefault(key, []).extend(found)
        text = "".join(_with_conditions(lines, edits.get(key, ())) for key, lines in whole.items())
        lines = text.removeprefix("---\n").splitlines(keepends=True)
        return "".join(map(self._with_expressions, lines))

    def _documents(self, objects: Iterable[Object]) -> dict[str, list[str]]:
        """The lines of each object."""
        found = dict[str, list[str]]()
        for obj in objects:
            text = render.dump(self._named(_with_checksums(obj, self._checksum) if self._options else obj))
            escaped = _JINJA.sub(r'{{ "\g<0>" }}', text)
            found[str(ObjectKey.of(obj))] = f"---\n{escaped}".splitlines(keepends=True)
        return found

    def _named(self, value: Any) -> Any:  # noqa: ANN401 - YAML's
        """The value with a token for what an option gives."""
        for option in self._options:
            if type(value) is type(option.mark) is not bool and value == option.mark:
                as_yaml = {str: " | quoted", int: ""}.get(type(value), " | tojson")
                return self._token(f"options.{option.name}{as_yaml}")
        if isinstance(value, dict):
            return {self._named(key): self._named(inner) for key, inner in value.items()}
        if isinstance(value, list):
            return [self._named(each) for each in value]
        if not isinstance(value, str) or not self._mark.search(value):
            return value
        if value in self._lists or _is_block(value):
            return value  # its lines name the option
        parts = tuple(self._parts(value))
        return self._token(f"({' ~ '.join(parts) if parts[1:] else f'{parts[0]} | string'}) | quoted")

    def _parts(self, text: str) -> Iterator[str]:
        """A text as parts of an expression."""
        for part in filter(None, re.split(f"({self._mark.pattern})", text)):
            name = self._names.get(part)
            yield f"options.{name}" if name else json.dumps(part, ensure_ascii=False)

    def _token(self, expression: str) -> str:
        token = f"kubeboot-expression-{len(self._expressions)}-x"
        return self._expressions.setdefault(expression, token)

    def _with_expressions(self, line: str) -> str:
        """A line of the template: in a text of several lines, what an option gives is indented like it."""
        for expression, token in self._expressions.items():
            line = line.replace(token, f"{{{{ {expression} }}}}")
        item = _ITEM.fullmatch(line)
        if item and (mark := item["item"] or item["pair"]) in self._lists:
            return _loop(f"options.{self._names[mark]}", item["indent"], is_pair=bool(item["pair"]))
        indent = len(line) - len(line.lstrip())
        return self._mark.sub(
            lambda mark: f"{{{{ options.{self._names[mark[0]]} | string | indent({indent}) }}}}", line
        )


def _loop(option: str, indent: str, *, is_pair: bool) -> str:
    """The items of an option, among others that the chart has."""
    items, line = f"item in {option}", "- {{ item | tojson }}"
    if is_pair:
        items, line = f"key, value in {option}.items()", "{{ key | tojson }}: {{ value | tojson }}"
    return f"{{% for {items} %}}\n{indent}{line}\n{{% endfor %}}\n"


def _is_block(text: str) -> bool:
    """Whether YAML has this text line by line, as it is."""
    return render.dump({"": text}).startswith("'': |")


def _compare(option: str, lines: Sequence[str], without: Sequence[str]) -> Iterator[_Edit]:
    if lines != without:
        for tag, start, end, first, last in difflib.SequenceMatcher(
            None, lines, without, autojunk=False
        ).get_opcodes():
            if tag != "equal":
                yield _Edit(start, end, option, without[first:last])


def _with_conditions(lines: Sequence[str], edits: Iterable[_Edit]) -> str:
    """The object's lines, some of which depend on an option, and of these some on another."""
    ordered = sorted(edits, key=lambda edit: (edit.start, -edit.end))
    return "".join(_conditional(lines, ordered, 0, len(lines)))


def _conditional(lines: Sequence[str], edits: Sequence[_Edit], start: int, end: int) -> Iterator[str]:
    while edits:
        edit, *edits = edits
        inner = [each for each in edits if each.start < edit.end]
        edits = edits[len(inner) :]
        if any(each.end > edit.end for each in inner):
            names = " and ".join(sorted({each.option for each in (edit, *inner)}))
            raise errors.ConfigInvalid(
                f"{names} cannot be options together: they decide about the same lines",
                hint="--values FILE gives the chart one of these values once and for all",
                reason="KB_ADDON",
            )
        yield from lines[start : edit.start]
        with_it, without = tuple(_conditional(lines, inner, edit.start, edit.end)), edit.without
        yield f"{{% if {'' if with_it else 'not '}options.{edit.option} %}}\n"
        yield from with_it or without
        if with_it and without:
            yield "{% else %}\n"
            yield from without
        yield "{% endif %}\n"
        start = edit.end
    yield from lines[start:end]
