"""A name of the last release goes only with a step in the changelog, or with a migration if it is stored."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests import formats

RECORDED = formats.load((Path(__file__).parent / "golden" / "formats.txt").read_text())


@pytest.fixture(scope="module")
def today() -> dict[str, set[str]]:
    return formats.collect()


def _with_single_choices(lines: set[str]) -> set[str]:
    """Return a line for each choice of an option, so that a further choice is no loss."""
    split = (re.fullmatch(r"(.*?)(?: \[(\w+(?:\|\w+)+)\])?", line).groups("") for line in lines)  # type: ignore[union-attr]
    return {f"{head} {choice}".strip() for head, choices in split for choice in choices.split("|")}


def gone(recorded: set[str], current: set[str]) -> Iterator[tuple[str, str]]:
    """Yield the subject and the item of each missing line. A missing subject stands for all its items."""
    recorded, current = _with_single_choices(recorded), _with_single_choices(current)
    for subject, _, item in (line.partition(": ") for line in sorted(recorded - current)):
        if not item or subject in current:
            yield subject, item


def is_announced(section: str, subject: str, item: str, changelog: str) -> bool:
    """Whether one row, list item or paragraph of the newest entry has all the names in backquotes."""
    name = item if section == "variables" else item.partition(" ")[0]
    names = {subject.removeprefix("kubeboot "), name} - {"", "names"}
    newest = re.split(r"^## ", changelog, flags=re.MULTILINE)[1]
    parts = re.split(r"\n(?=\n|\||\* |\d+\. )", newest)
    return any(names <= set(re.findall(r"`(?:kubeboot )?([^`]+)`", part)) for part in parts)


def is_migrated(section: str, subject: str, item: str, source: str) -> bool:
    """Whether a string in the source of the migrations has the name."""
    name = item.split()[0] if item else subject.split()[-1]
    name = name.rpartition(".")[2].removesuffix("[]") if section == "configuration" else name
    return re.search(rf"""["']{re.escape(name)}["']""", source) is not None


@pytest.mark.parametrize("section", formats.INTERFACE)
def test_the_changelog_has_a_step_for_each_name_that_has_gone(
    section: str, today: dict[str, set[str]]
) -> None:
    changelog = (formats.TOP / "CHANGELOG.md").read_text()
    missing = gone(RECORDED[section], today[section])
    unannounced = [each for each in missing if not is_announced(section, *each, changelog)]
    assert not unannounced, f"relied on by {formats.SECTIONS[section]}"


@pytest.mark.parametrize("section", formats.STORED)
def test_a_migration_knows_each_stored_name_that_has_gone(section: str, today: dict[str, set[str]]) -> None:
    source = "".join(path.read_text() for path in formats.TOP.glob("kubeboot/migrations/**/*.py"))
    changelog = (formats.TOP / "CHANGELOG.md").read_text()
    forgotten = [
        each
        for each in gone(RECORDED[section], today[section])
        if not (is_migrated(section, *each, source) or is_announced(section, *each, changelog))
    ]
    assert not forgotten, f"relied on by {formats.SECTIONS[section]}"


@pytest.mark.parametrize(
    ("section", "subject", "item", "expected"),
    [
        ("variables", "KUBEBOOT_A", "bundle create", True),
        ("variables", "KUBEBOOT_A", "up", False),
        ("commands", "kubeboot up", "--b NAME", True),
        ("commands", "kubeboot bundle create", "--b NAME", False),
        ("reasons", "names", "KB_C", True),
        ("reasons", "names", "KB_OLD", False),
    ],
)
def test_only_one_step_of_the_newest_entry_counts(
    section: str, subject: str, item: str, expected: bool
) -> None:
    changelog = (
        "# Changelog\n\n## 3.0.0\n\n1. `kubeboot up` has\n   no `--b`.\n2. `KB_C` has gone.\n\n"
        "| `KUBEBOOT_A` | `bundle create` |\n\n## 2.0.0\n\n`KB_OLD` has gone.\n"
    )
    assert is_announced(section, subject, item, changelog) is expected


def test_the_recorded_format_survives_a_round_trip(today: dict[str, set[str]]) -> None:
    assert formats.load(formats.dump(today)) == today
