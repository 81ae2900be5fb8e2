"""An option gives the chart's own result for any characters, or the value is refused."""

from __future__ import annotations

from collections.abc import Callable
from urllib.parse import quote_plus

import pytest

from kubeboot.base import errors
from tests.fakes.charts import an_object, import_shop, objects_of, option_values, use_chart

FUNCTIONS: dict[str, Callable[[str], str]] = {
    "urlquery": quote_plus,
    "trim": str.strip,
    "trunc": lambda text: text.encode()[:30].decode(errors="ignore").removesuffix("-"),
    "replace": lambda text: text.replace(".", "-"),
    "default": lambda text: text or "none",
}


def config_map(text: str) -> list[object]:
    return [an_object("v1", "ConfigMap", "a", data={"text": text})]


@pytest.mark.parametrize("name", FUNCTIONS)
def test_a_value_is_refused_if_and_only_if_the_chart_changes_it(
    monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    function = FUNCTIONS[name]
    use_chart(monkeypatch, lambda values: config_map(function(values["word"])), {"word": "a"})
    done = import_shop("word")
    for word in option_values(1, 300):
        assert any(done.addon.option_problems({"word": word})) == (function(word) != word), word
    assert objects_of(done, word="Plain-1")["ConfigMap/a"]["data"] == {"text": "Plain-1"}
    assert all(map(str.strip, (done.directory / "addon.yaml").read_text().splitlines()))


def test_a_refusal_states_the_rule_and_not_the_value(monkeypatch: pytest.MonkeyPatch) -> None:
    use_chart(monkeypatch, lambda values: config_map(values["word"].replace("/", "")), {"word": "a"})
    ((_, message),) = import_shop("word").addon.option_problems({"word": "hunter/2"})
    assert message.startswith('must not contain "/", because') and "hunter" not in message


def test_an_encoding_that_depends_on_another_option_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    values = {"word": "a", "raw": True}
    use_chart(monkeypatch, lambda v: config_map(v["word"] if v["raw"] else quote_plus(v["word"])), values)
    with pytest.raises(errors.ConfigInvalid, match="word and raw cannot be options together"):
        import_shop("word", "raw")
