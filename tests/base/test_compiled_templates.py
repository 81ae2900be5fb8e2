"""A compiled template replaces its source only if it was made from the same text, by the same Jinja."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import jinja2
import pytest

from kubeboot.base import installation, template_loader, templating


@pytest.fixture(autouse=True)
def _compiled(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    (tmp_path / "a.j2").write_text("{% for n in range(2) %}\n{{ word | quoted }}\n{% endfor %}\n")
    monkeypatch.setattr(installation, "TEMPLATES", tmp_path)
    monkeypatch.setattr(template_loader, "COMPILED", tmp_path)
    templating._environment.cache_clear()
    templating.compile_templates(tmp_path)
    yield
    templating._environment.cache_clear()


def test_a_compiled_template_is_not_parsed() -> None:
    with mock.patch.object(jinja2.Environment, "compile", side_effect=AssertionError):
        assert templating.template("a.j2", word="x") == '"x"\n"x"\n'


def test_an_edited_template_is_used(tmp_path: Path) -> None:
    (tmp_path / "a.j2").write_text("edited")
    assert templating.template("a.j2") == "edited"


def test_another_version_of_jinja_reads_the_source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    next(tmp_path.glob("*.py")).write_text("raise ImportError")
    monkeypatch.setattr(jinja2, "__version__", "99")
    assert templating.template("a.j2", word="x") == '"x"\n"x"\n'
