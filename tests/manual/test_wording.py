"""The pages for users have no commit hashes, no terms of the code and tests, and no unnumbered versions."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.manual import pages

FOR_CONTRIBUTORS = ("architecture.md", "contributing.md", "testing.md")
FOR_USERS = [path for path in pages.ALL if path.name not in FOR_CONTRIBUTORS]
REPLACEMENTS = {
    r"journeys?": "test",
    r"stand-ins?": "substitute or imitation",
    r"reviv\w+": "start again",
    r"data centre": "simulated machines",
    r"bars?": "a measured figure; limits belong in tests/bench",
    r"fleets?": "machines",
    r"pins?": "version",
    r"predecessors?": "the cluster that it replaces",
    r"(earlier|older) (kubeboot|versions? of kubeboot)|(an|from|of) earlier versions?": "its number",
}
DEFINED = ("canary", "drift", "drill", "journal", "lab", "member", "pinned", "simulated", "successor")
"""Words that the pages use in a sense of their own."""
_BLOCK = re.compile(r"(?ms)^ *```.*?^ *```$")
_LITERAL = re.compile(r"`[^`]*`|\]\([^)]*\)|<!--.*?-->")
_HASH = re.compile(r"(?<![\w:./-])(?!ed25519)(?=\d*[a-f])(?=[a-f]*\d)[0-9a-f]{7,40}(?![\w:/-])")


def objections(page: str) -> list[str]:
    """Return what a user would not understand. Blocks are exempt, and inline code is except for hashes."""
    text = " ".join(_BLOCK.sub("", page).split())
    prose = _LITERAL.sub("", text)
    return [f"{found}: do not name a commit" for found in _HASH.findall(text)] + [
        f"{found[0]}: write {instead}"
        for pattern, instead in REPLACEMENTS.items()
        for found in re.finditer(rf"(?i)\b(?:{pattern})\b", prose)
    ]


@pytest.mark.parametrize("path", FOR_USERS, ids=lambda path: path.name)
def test_a_page_for_users_has_no_jargon(path: Path) -> None:
    assert objections(path.read_text()) == []


@pytest.mark.parametrize("term", DEFINED)
def test_the_glossary_defines_the_term(term: str) -> None:
    assert f"* **{term.capitalize()}:**" in (pages.TOP / "docs/troubleshooting.md").read_text()


@pytest.mark.parametrize(
    "text", ["since a4b2c445.", "`init --against c72e09a`", "The Journeys pass", "with an earlier\nversion"]
)
def test_jargon_is_found(text: str) -> None:
    assert len(objections(text)) == 1


@pytest.mark.parametrize(
    "text", ["`KB_FLEET_PART`", "[list](fleet.md)", "`alice:3f9c2a1b`", "1048576", "```\nstand-in\n```"]
)
def test_names_numbers_and_output_are_accepted(text: str) -> None:
    assert objections(text) == []
