"""The manual matches the program: its fields, reasons, commands, examples, units and versions."""

from __future__ import annotations

import pathlib
import re
import textwrap

import click
import pytest

from kubeboot.cli import app
from kubeboot.config import reference, versions
from kubeboot.config import schema as config_schema
from tests.cli.support import run

ROOT = pathlib.Path(__file__).parents[1]
DOCS = ROOT / "docs"
REASON = re.compile(r"\bKB_[A-Z0-9_]+\b")
ALL = sorted([ROOT / "README.md", ROOT / "CHANGELOG.md", *DOCS.glob("*.md")])
SAID = re.compile(r"`(?:sudo )?(kubeboot [^`\n{]*)`")
"""A command within a sentence."""
TYPED = re.compile(r"^(?:[\w-]*\$ +)?(?:sudo )?(kubeboot .*)$", re.MULTILINE)
"""A command on its own line, possibly after a prompt."""


def reasons_in_the_code() -> set[str]:
    return {r for path in (ROOT / "kubeboot").rglob("*.py") for r in REASON.findall(path.read_text())}


def rows(page: str) -> dict[str, list[str]]:
    """Return the page's table rows that begin with a reason."""
    found = {}
    for line in (DOCS / page).read_text().splitlines():
        if line.startswith("| `KB_"):
            cells = [cell.strip() for cell in line.strip("|").split("|")]
            assert cells[0].strip("`") not in found, f"{cells[0]} is listed twice"
            found[cells[0].strip("`")] = cells[1:]
    return found


def test_every_reason_is_on_the_page_with_its_meaning() -> None:
    found = rows("errors.md")
    assert set(found) == reasons_in_the_code()
    assert all(len(cells) == 1 and len(cells[0]) > 10 for cells in found.values())


def test_the_reference_is_up_to_date() -> None:
    """After a change: kubeboot config schema --markdown > docs/configuration.md"""
    ran = run("config", "schema", "--markdown")
    assert (ran.code, ran.err) == (0, "")
    assert ran.out == (DOCS / "configuration.md").read_text()


def test_every_field_has_a_description_and_no_description_is_unused() -> None:
    schema = config_schema.json_schema()
    models = {**schema["$defs"], "ClusterSpec": schema}
    fields = {
        (model, field)
        for model, shape in models.items()
        for field in shape["properties"]
        if field not in ("apiVersion", "kind")
    }
    assert all(config_schema.describe_field(model, field) for model, field in fields)
    inherited = {("MachineSettings", field) for model, field in fields if model == "Pool"}
    assert {tuple(key.split(".")) for key in config_schema.DESCRIPTIONS} <= fields | inherited


def test_the_reference_names_every_field() -> None:
    text = reference.markdown()
    for key in config_schema.DESCRIPTIONS:
        assert f"| `{key.split('.')[1]}` |" in text
    for link in re.findall(r"\]\(#([a-z]+)\)", text):
        assert re.search(rf"^## {link}$", text, re.IGNORECASE | re.MULTILINE), link


def commands(text: str) -> list[str]:
    """Return the kubeboot commands in a text, without comments, pipes and redirections."""
    blocks = re.findall(r"^ *```\w*\n(.*?)^ *```", text, re.DOTALL | re.MULTILINE)
    found = [
        *SAID.findall(text),
        *(line for block in blocks for line in TYPED.findall(textwrap.dedent(block))),
    ]
    return [re.split(r" #| \|{1,2} | > | && |;|\\$", line)[0].rstrip("|,:.") for line in found]


@pytest.mark.parametrize("page", ALL, ids=lambda page: page.name)
def test_commands_and_options_exist(page: pathlib.Path) -> None:
    """Every `kubeboot …` on a page is a command with options that it has."""
    found = commands(page.read_text())
    assert found or "`kubeboot " not in page.read_text()
    for line in found:
        exists(line)


def exists(line: str) -> None:
    """Assert that the command and its options exist."""
    found = _command(line.split())
    known = {name for p in found.params for name in (*p.opts, *p.secondary_opts)}
    assert set(re.findall(r" (--[a-z][a-z0-9-]+)", line.partition(" -- ")[0])) <= {*known, "--help"}, line


def _command(words: list[str]) -> click.Command:
    found: click.Command = app.cli
    context = click.Context(app.cli)
    for word in words[1:]:
        if not isinstance(found, click.Group) or word.startswith("-"):
            break
        inner = found.get_command(context, word)
        if inner is None:
            assert "|" in word, f"there is no command {' '.join(words)}"
            break
        found = inner
    return found


@pytest.mark.parametrize("page", ALL, ids=lambda page: page.name)
def test_links_have_existing_targets(page: pathlib.Path) -> None:
    for target in re.findall(r"\]\(([^)]+)\)", page.read_text()):
        name, _, anchor = target.partition("#")
        if not name.startswith("https://"):
            found = page.parent / name if name else page
            assert found.exists(), target
            assert not anchor or anchor in anchors(found), target


def anchors(page: pathlib.Path) -> set[str]:
    """Return the link anchors of a page's headings."""
    headings = re.findall(r"^#+ (.+)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_every_page_is_in_the_navigation() -> None:
    listed = re.findall(r"^ +- (\S+\.md)$", (ROOT / "mkdocs.yml").read_text(), re.MULTILINE)
    assert sorted(listed) == sorted(page.name for page in DOCS.glob("*.md"))


def test_every_unit_is_documented() -> None:
    """A documented timer also covers its service."""
    unit = re.compile(r"(kubeboot-[a-z-]+)\.(?:service|timer|path)")
    templates = " ".join(path.name for path in (ROOT / "templates").rglob("*"))
    installed = set(unit.findall(templates))
    assert installed
    assert installed <= set(unit.findall((DOCS / "node.md").read_text()))


def test_the_supported_versions_are_documented() -> None:
    listed = re.findall(r"^\| (v\S+).*?\| (\d+\.\d+)", (DOCS / "versions.md").read_text(), re.MULTILINE)
    assert set(listed) == {(release.version, release.etcd) for release in versions.RELEASES.values()}
