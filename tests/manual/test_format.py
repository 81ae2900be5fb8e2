"""How examples are read, compared and refreshed."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from lablib import recording_pages

from tests.manual import outputs, pages

PAGE = """\
1. Look.

    <!-- meanwhile: 10.0.0.13 is lost -->
    <!-- exit 1 -->

    ```console
    $ kubeboot plan \\
      --config cluster.yaml
    old
    $ kubeboot status
    ```
"""


def test_a_block_in_a_list_is_read_and_rewritten() -> None:
    event, plan, status = pages.parse(PAGE)
    assert event == pages.Event("10.0.0.13 is lost")
    assert (plan.line, plan.output) == ("kubeboot plan --config cluster.yaml", ("old",))
    assert (plan.status, status.status) == (0, 1)
    expected = PAGE.replace("old\n", "a\n\n    b\n").replace("status\n", "status\n    c\n")
    assert pages.with_outputs(PAGE, {plan: ["a", "", "b"], status: ["c"]}) == expected


@pytest.mark.parametrize(
    ("old", "new"), [("console", "sh"), ("$ ", ""), ("exit", "exits"), ("\n\n    `", "\ntext\n    `")]
)
def test_mistakes_in_the_markup_are_refused(old: str, new: str) -> None:
    with pytest.raises(ValueError, match=r"block|note"):
        pages.parse(PAGE.replace(old, new))


@pytest.mark.parametrize(
    ("shown", "printed", "expected"),
    [
        ("done in 2m5s|until 2027-01-02", "done in 0.1s|until 2030-12-31", "done in <time>|until 2027-01-02"),
        ("v1.37.3|3 changed|took 5s", "v1.37.4|4 changed|took 1s", "v1.37.4|4 changed|took <time>"),
        ("valid for 24h", "valid for 48h", "valid for 48h"),
        ("a|…|d", "a|b|c|d", "a|…|d"),
        ("a|…|d", "x|b|c|y", "x|…|y"),
        ("a|b", "a|b|c", "a|b|c"),
        ("a|…|n-1 3 changed|…|z", "a|b|n-1 4 changed|n-2 5 changed|z", "a|…|n-1 4 changed|…|z"),
    ],
)
def test_only_wrong_lines_are_replaced(shown: str, printed: str, expected: str) -> None:
    assert outputs.refreshed(shown.split("|"), printed.split("|")) == expected.split("|")


@pytest.mark.parametrize(
    "line", ["--ttl 24h", "--ttl=90d", "waiting ≤ 4m0s for", "registry.k8s.io", "v1.37.3"]
)
def test_settings_and_limits_are_not_replaced(line: str) -> None:
    assert outputs.without_times(line) == line


RANDOM_VALUES = {
    "access ID": ("########", "d"),
    "key": ("#" * 64, "d"),
    "cluster ID": ("########-####-####-####-############", "d"),
    "token": ("######.################", "dhms"),
    "namespace": ("kubeboot-verify-######", "d"),
}
"""The shape of each value, and those letters of its alphabet that are also units of time."""


@pytest.mark.parametrize("line", ["alice  {value}  {time}", "--id {value} after {time}", "{value}"])
@pytest.mark.parametrize("kind", RANDOM_VALUES)
def test_another_random_value_does_not_change_a_page(kind: str, line: str) -> None:
    (shape, units), draw = RANDOM_VALUES[kind], random.Random(0)  # noqa: S311

    def value() -> str:
        return "".join(draw.choice(units + "0123456789") if each == "#" else each for each in shape)

    for _ in range(100):
        shown, printed = line.format(value=value(), time="<time>"), line.format(value=value(), time="2m5s")
        assert outputs.refreshed([shown], [printed]) == [shown]


def test_the_placeholder_matches_what_real_machines_print() -> None:
    assert outputs.matches(["node-1   Ready   <time>   v1.37.3"], ["node-1   Ready   3m35s   v1.37.3"])


@pytest.mark.parametrize("path", pages.ALL, ids=lambda path: path.name)
def test_no_page_shows_a_simulated_or_copied_duration(path: Path) -> None:
    page = path.read_text()
    if path in recording_pages.PAGES:
        page = recording_pages.BLOCK.sub(r"\g<head>", page)
    for line in pages.screen_lines(page):
        assert line == outputs.without_times(line)


@given(st.text("abc…", max_size=6), st.text("abcd", max_size=8))
def test_refreshed_output_matches(shown: str, printed: str) -> None:
    assert outputs.matches(outputs.refreshed(list(shown), list(printed)), list(printed))


def test_the_story_begins_with_the_up_command_of_the_readme() -> None:
    story = [pages.parse(path.read_text()) for path in pages.STORY]
    assert all(story) and story[0][0].line in pages.README.read_text().splitlines()
