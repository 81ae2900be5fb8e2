"""The generated pages are current, and have every command, flag, finding and reason."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import click
import pytest
from packagelib import command_tree, finding_source, findings, reasons, reference

ROOT = Path(__file__).parents[1]
MARK = "<!-- The rest of this page is generated: UPDATE_GOLDEN=1 pytest tests/test_reference.py -->\n\n"


def generated(name: str) -> str:
    return (ROOT / "docs" / name).read_text(encoding="utf-8").partition(MARK)[2]


@pytest.mark.parametrize(
    ("name", "generate"),
    [
        ("commands.md", reference.commands),
        ("errors.md", reasons.page),
        ("flags.md", reference.flags),
        pytest.param("findings.md", findings.page, marks=pytest.mark.slow),
    ],
)
def test_the_page_is_current(name: str, generate: Callable[[], Iterator[str]]) -> None:
    page, text = ROOT / "docs" / name, "".join(f"{line}\n" for line in generate())
    if os.environ.get("UPDATE_GOLDEN"):
        page.write_text(page.read_text(encoding="utf-8").partition(MARK)[0] + MARK + text, encoding="utf-8")
    assert generated(name).splitlines() == text.splitlines(), MARK


@pytest.mark.slow
def test_the_pages_do_not_depend_on_the_terminal_or_the_environment(tmp_path: Path) -> None:
    code = r"from packagelib import reference as r; print(*r.commands(), *r.flags(), sep='\n')"
    env = dict.fromkeys(re.findall(r"KUBEBOOT_\w+", generated("flags.md")), "1")
    env |= {"COLUMNS": "20", "FORCE_COLOR": "1", "LC_ALL": "C", "HOME": str(tmp_path), "KUBECONFIG": "other"}
    env |= {"PYTHONPATH": f"{ROOT}:{ROOT / '.ci'}", "PYTHONHASHSEED": "7"}
    printed = subprocess.check_output([sys.executable, "-c", code], env=env, cwd=tmp_path, encoding="utf-8")
    assert printed.splitlines() == [*reference.commands(), *reference.flags()]


def test_every_flag_is_described_by_its_command_or_as_a_shared_one() -> None:
    sections = dict(re.findall(r"^### (.+)\n((?:(?!##).*\n)*)", generated("commands.md"), re.MULTILINE))
    general, _, shared = generated("flags.md").partition("## Shared flags")
    for ctx in command_tree.walk(command_tree.root()):
        own, _, listed = sections[ctx.command_path].partition("[Shared flags]")
        for param in ctx.command.params:
            if isinstance(param, click.Option) and "accepted for scripts" not in (param.help or ""):
                text = shared if any(f"`{name}`" in listed for name in param.opts) else own + general
                described = re.split(r"[ ,]", " ".join(re.findall(r"^\* `(.+?)`", text, re.MULTILINE)))
                assert {*param.opts, *param.secondary_opts} <= set(described), ctx.command_path


def test_help_text_is_not_read_as_markup() -> None:
    assert reference._escape("a|b <ip>\n *.x `a|<b>`") == r"a\|b &lt;ip&gt; \*.x `a|<b>`"


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        ('Finding("A", m, h)', "A:error"),
        ('model.Finding(name=f"A-{x.y}", level="warning")', "A-…:warning"),
        ('Finding("A", m, h, x.level)', "A:error A:warning"),
        ('ALL = ("A", "B")\nfor name in ALL: Finding(name)', "A:error B:error"),
        ('def f():\n name, kind = "A", Finding\n kind(name)', "A:error"),
        ('def f(n, v="error"): Finding(n, m, h, v)\nf("A")\nf("B", "warning")', "A:error B:warning"),
        ('dataclasses.replace(finding, name="A")', "A:error"),
        ("Finding(unknown())", "…:error"),
    ],
)
def test_findings_are_read_however_they_are_written(code: str, expected: str) -> None:
    assert set(map(":".join, finding_source.read_module(code, {"Finding"}))) == set(expected.split())


@pytest.mark.parametrize(
    ("path", "name"), [("a/x.py", "New"), ("a/x.py", "Port"), ("a/x.py", "…"), ("b/x.py", "Port-80")]
)
def test_a_finding_without_a_meaning_is_refused_and_so_is_the_reverse(path: str, name: str) -> None:
    sections = [findings.Section("A", "", ["a/"], {"": {"Port-…": "It is in use."}})]
    with pytest.raises(ValueError, match=f"{name} of {path} has no meaning") as raised:
        findings.match(sections, [(path, name, "error")])
    assert "Port-… in A is not in the source" in str(raised.value)


def test_each_finding_has_one_line_in_its_section() -> None:
    for section in findings.read_sections():
        assert len(set(section.names)) == len(section.names), section.title
        for table in section.tables.values():
            assert [text for text in table.values() if not re.fullmatch(r"[^|\n]{15,}\.", text)] == []


@pytest.mark.parametrize(
    ("listed", "problem"),
    [
        ([], "KB_A has no meaning"),
        (["KB_A", "KB_B"], "KB_B is not in the source"),
        (["KB_A", "KB_A"], "KB_A is listed twice"),
    ],
)
def test_the_table_must_have_each_reason_of_the_source_once(listed: list[str], problem: str) -> None:
    with pytest.raises(ValueError, match=problem):
        reasons.require_match(listed, {"KB_A"})


def test_each_reason_has_one_line() -> None:
    for table in reasons.read_table()["reasons"].values():
        assert [text for text in table.values() if not re.fullmatch(r"[^|\n]{11,}", text)] == []
