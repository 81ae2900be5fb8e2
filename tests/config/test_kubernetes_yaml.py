"""YAML by the rules of Kubernetes. tests/e2e/programs/test_charts.py compares them with kubectl."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.base import yaml_text
from kubeboot.config.kubernetes_yaml import dump, load_all
from tests.every import every
from tests.fakes.yaml_scalars import plain_scalars


@every(
    ("text", "value"),
    [
        ("[=, 2024-01-31, 1:30, 1e+06, 1.0, 1e-3]", ["=", "2024-01-31", "1:30", 1000000, 1, 0.001]),
        ("[0644, 0o17, 089, 0x_f, y, Off, nO, ~]", [420, 15, 89, 15, True, False, "nO", None]),
        ("{53: a, on: b, 1.50: c, 1e6: d}", {"53": "a", "true": "b", "1.5": "c", "1e+06": "d"}),
        ("[&a {b: 1, c: 1}, {b: 2, <<: *a, c: 2}]", [{"b": 1, "c": 1}, {"b": 1, "c": 2}]),
        ("[!!str 1, !!int '1', !!binary YQ==, !own a]", ["1", 1, "a", "a"]),
        ("\ufeffa: 1\r\na: 2\r\n", {"a": 2}),
    ],
)
def test_values_are_parsed_as_kubernetes_parses_them(text: str, value: Any) -> None:
    assert repr(list(load_all(text))) == repr([value])


def test_dumped_yaml_means_the_same_to_every_parser() -> None:
    texts = plain_scalars(1, 2000)
    document = {
        "values": next(load_all("".join(f"- {text}\n" for text in texts))),
        **{text: text for text in texts},
    }
    written = dump(document)
    for found in (next(load_all(written)), next(load_all(written, compatible=True)), yaml_text.load(written)):
        assert repr(found) == repr(document)


def test_a_template_that_an_earlier_version_imported_keeps_its_strings() -> None:
    document = {text: text for text in plain_scalars(2, 2000)}
    assert next(load_all(yaml_text.dump(document), compatible=True)) == document


ALIASES = "- &a0 text\n" + "".join(f"- &a{n + 1} [*a{n}, *a{n}]\n" for n in range(40))


@every(
    ("text", "words"),
    [
        (ALIASES.replace("text", "a" * 1000), "aliases add more than 3 MiB"),
        ("[" * 1000, "line 1: nested more than"),
        ("a: 1\nb: &b [*b]", "line 2: an alias has no anchor"),
        ("~: 1", "a key is null"),
    ],
)
def test_invalid_or_excessive_yaml_is_refused(text: str, words: str) -> None:
    with pytest.raises(ValueError, match=words):
        list(load_all(text))
