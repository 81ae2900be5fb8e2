"""The examples print what the pages show. With UPDATE_GOLDEN=1, the pages get the current output."""

from __future__ import annotations

import difflib
import os
from pathlib import Path

import pytest

from tests.fakes.datacentre import kubeadm
from tests.manual import outputs, pages
from tests.manual.simulation import Simulation

pytestmark = [pytest.mark.sim, pytest.mark.slow]

ADOPT = pages.TOP / "docs/adopt.md"
OTHERS = [path for path in pages.ALL if path not in (*pages.STORY, ADOPT) and pages.parse(path.read_text())]


def follow(page: str, reader: Simulation, *, has_lab: bool = False) -> str:
    """Do what the page says, and return it with the output that it should show."""
    shown = {}
    for action in pages.parse(page):
        if isinstance(action, pages.File):
            action.write(Path(reader.directory))
        elif isinstance(action, pages.Event):
            reader.meet(action)
        elif result := reader.type(action.line):
            status, screen = result
            assert status == action.status, f"`{action.line}` has exited with {status}:\n{screen}"
            shown[action] = outputs.refreshed(action.output, screen.rstrip().splitlines())
        else:
            assert has_lab, f"no test runs `{action.line}`"
    return pages.with_outputs(page, shown)


def check(reader: Simulation, *paths: Path) -> None:
    differences: list[str] = []
    for path in paths:
        page = path.read_text()
        current = follow(page, reader, has_lab=path in pages.STORY)
        if os.environ.get("UPDATE_GOLDEN"):
            path.write_text(current)
        else:
            differences += difflib.unified_diff(page.splitlines(True), current.splitlines(True), path.name)
    assert not differences, f"to accept this output, set UPDATE_GOLDEN=1:\n{''.join(differences)}"


@pytest.fixture(scope="module")
def created() -> Simulation:
    """Return the reader at the end of the quick start."""
    reader = Simulation()
    check(reader, pages.STORY[0])
    return reader


def test_the_adoption() -> None:
    reader = Simulation()
    kubeadm.create(reader, {"node-1": "control-plane", "node-2": "worker"}, "v1.37.3")
    check(reader, ADOPT)


def test_the_story(created: Simulation) -> None:
    check(created.fork(), *pages.STORY[1:])


@pytest.mark.parametrize("path", OTHERS, ids=lambda path: path.name)
def test_another_page(path: Path, created: Simulation) -> None:
    check(created.fork(), path)


def test_wrong_output_is_noticed(created: Simulation) -> None:
    page = "```console\n$ kubectl get nodes\n…\nnode-3   Ready    <none>          3d   v1.0.0\n```\n"
    assert "v1.0.0" not in follow(page, created.fork())


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("kubeboot status --config other.yaml", "has exited with"),
        ("sudo kubeboot status", "unknown command"),
        ("kubectl get nodes && kubeboot status", "not a single"),
        ("kubectl get pods", "no test runs"),
    ],
)
def test_no_command_fails_or_is_skipped_silently(line: str, problem: str, created: Simulation) -> None:
    with pytest.raises((AssertionError, ValueError), match=problem):
        follow(f"```console\n$ {line}\n…\n```\n", created.fork())
