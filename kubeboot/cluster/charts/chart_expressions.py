"""Writes objects as template lines, with an expression wherever the marker of an option occurs."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterator, Sequence
from typing import Any

from kubeboot.cluster.charts.chart_options import ChartOption
from kubeboot.cluster.charts.chart_secrets import decode
from kubeboot.config import kubernetes_yaml
from kubeboot.kube.clients.api import Object

_JINJA = re.compile(r"\{+[{%#]|\{(?=kubeboot-)")
_MAX_ESCAPES = 20
"""An object with more escapes, such as a dashboard, is more readable and compiles faster in a raw block."""
_TO_JSON = "tojson(ensure_ascii=false)"
"""YAML cannot read the surrogate pairs with which JSON escapes some characters."""
_TOKEN = re.compile(r"kubeboot-expression-(\d+)-x")
_ITEM = re.compile(r"(?P<indent> *)(?:- (?P<item>\S+)|(?P<pair>\S+): (?P=pair))\n")
"""A line that has an option's marker as an item of a list or a mapping."""


def constant(obj: Object) -> str:
    """Return the document for an object that depends on no option."""
    text = kubernetes_yaml.dump(obj)
    if text.count("{{") > _MAX_ESCAPES and "kubeboot-image-" not in text and "endraw" not in text:
        return f"---\n{{% raw %}}\n{text}{{% endraw %}}\n"
    return _escaped(text)


def _escaped(text: str) -> str:
    return "---\n" + _JINJA.sub(r'{{ "\g<0>" }}', text)


class Expressions:
    """The expressions of a template. Tokens stand for them while objects are written as YAML."""

    def __init__(self, options: Sequence[ChartOption]) -> None:
        self._options = [option for option in options if not isinstance(option.mark, bool)]
        self._expressions: list[str] = []
        self._by_mark: dict[str, str] = {}
        for option in self._options:
            mark, expression = option.mark_text, f"options.{option.name}"
            self._by_mark[mark] = expression
            if isinstance(option.mark, str):
                self._by_mark[mark.upper()] = f"{expression} | upper"
                self._by_mark[mark.lower()] = f"{expression} | lower"
                self._by_mark[hashlib.sha256(mark.encode()).hexdigest()] = f"{expression} | sha256"
        self._collections = {each.mark_text for each in options if isinstance(each.mark, list | dict)}
        marks = (rf"(?<!\d){mark}(?!\d)" if mark.isdigit() else mark for mark in self._by_mark)
        self._mark = re.compile("|".join(marks) or r"(?!)")

    def is_mark(self, text: str) -> bool:
        """Return whether an expression produces exactly this text."""
        return text in self._by_mark

    def token(self, expression: str) -> str:
        """Return a string that `insert` replaces with this expression."""
        if expression not in self._expressions:
            self._expressions.append(expression)
        return f"kubeboot-expression-{self._expressions.index(expression)}-x"

    def lines(self, obj: Object | None) -> list[str]:
        """Return the lines of an object's document, with tokens."""
        return _escaped(kubernetes_yaml.dump(self._tokenized(obj))).splitlines(keepends=True) if obj else []

    def _tokenized(self, value: Any) -> Any:  # noqa: ANN401 - YAML's
        for option in self._options:
            if type(value) is type(option.mark) and value == option.mark:
                as_yaml = {str: " | quoted", int: ""}.get(type(value), f" | {_TO_JSON}")
                return self.token(f"options.{option.name}{as_yaml}")
        if isinstance(value, dict):
            return {self._tokenized(key): self._tokenized(inner) for key, inner in value.items()}
        if isinstance(value, list):
            return [self._tokenized(each) for each in value]
        return self._tokenized_text(value) if isinstance(value, str) else value

    def _tokenized_text(self, text: str) -> str:
        if (decoded := decode(text)) and self._mark.search(decoded):
            return self.token(f"{self._concatenation(decoded)} | b64encode | quoted")
        if not self._mark.search(text) or text in self._collections or _is_block(text):
            return text
        return self.token(f"{self._concatenation(text)} | quoted")

    def _concatenation(self, text: str) -> str:
        parts = tuple(self._parts(text))
        return f"({' ~ '.join(parts) if parts[1:] else f'{parts[0]} | string'})"

    def _parts(self, text: str) -> Iterator[str]:
        for part in filter(None, re.split(f"({self._mark.pattern})", text)):
            yield self._by_mark.get(part) or json.dumps(part, ensure_ascii=False)

    def insert(self, line: str) -> str:
        """Return a template line. In a multi-line text, an option's value is indented like the text."""
        if line.startswith("{%"):
            return line
        item = _ITEM.fullmatch(line)
        if item and (mark := item["item"] or item["pair"]) in self._collections:
            return _loop(self._by_mark[mark], item["indent"], is_pair=bool(item["pair"]))
        indent = len(line) - len(line.lstrip())
        line = self._mark.sub(lambda m: f"{{{{ {self._by_mark[m[0]]} | string | indent({indent}) }}}}", line)
        return _TOKEN.sub(lambda token: f"{{{{ {self._expressions[int(token[1])]} }}}}", line)


def _loop(option: str, indent: str, *, is_pair: bool) -> str:
    """Return a loop that adds the items of an option to the chart's own items."""
    items, line = f"item in {option}", f"- {{{{ item | {_TO_JSON} }}}}"
    if is_pair:
        items = f"key, value in {option}.items()"
        line = f"{{{{ key | {_TO_JSON} }}}}: {{{{ value | {_TO_JSON} }}}}"
    return f"{{% for {items} %}}\n{indent}{line}\n{{% endfor %}}\n"


def _is_block(text: str) -> bool:
    """Return whether YAML writes this text as a literal block."""
    return kubernetes_yaml.dump({"": text}).startswith("'': |")
