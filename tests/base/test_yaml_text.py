"""Text rendered as TOML or YAML is parsed back unchanged."""

from __future__ import annotations

import tomllib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kubeboot.base import templating, yaml_text


@pytest.mark.parametrize(
    ("text", "written"), [("/etc/ssl/ca.pem", '"/etc/ssl/ca.pem"'), ("/etc/🔑/ca.pem", '"/etc/🔑/ca.pem"')]
)
def test_a_toml_string_has_no_unnecessary_escapes(text: str, written: str) -> None:
    assert templating.toml_string(text) == written


@given(st.text(st.characters(codec="utf-8") | st.sampled_from('"\\\x00\x1b\x7f\n\u2028🔑')))
def test_any_text_survives_a_round_trip_as_a_toml_string(text: str) -> None:
    assert tomllib.loads(f"found = {templating.toml_string(text)}") == {"found": text}


@given(st.text(st.characters(codec="utf-8") | st.sampled_from('"\\\x00\x1b\x7f\n\u2028🔑')))
def test_any_text_survives_a_round_trip_as_a_one_line_yaml_scalar(text: str) -> None:
    written = yaml_text.quoted(text)
    assert yaml_text.load(f"found: {written}") == {"found": text} and "\n" not in written
