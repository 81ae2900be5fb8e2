"""The table of journeys agrees with tests/e2e, and the harness runs their tests as stages."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.runner import TOP, changes, journeys

E2E = TOP / journeys.DIRECTORY
JOURNEY = """
import pytest
pytestmark = pytest.mark.machines()
def test_first(): pass
def test_second(): assert False, __name__
def test_third(): pass
"""
CLASSES = """
import pytest
pytestmark = pytest.mark.machines()
class Stages:
    def test_first(self): assert self.works
    def test_second(self): pass
class TestBad(Stages): works = False
class TestGood(Stages): works = True
"""


def module_marks(path: Path) -> set[str]:
    assignment = path.read_text().partition("\npytestmark = ")[2].partition("\n\n")[0]
    return set(re.findall(r"mark\.(\w+)", assignment))


def test_the_table_lists_every_journey_and_knows_which_are_long() -> None:
    marks = {path: module_marks(path) for path in E2E.rglob("test_*.py")}
    found = {
        (path if path.parent == E2E else path.parent, "cluster" in own, "long" not in own)
        for path, own in marks.items()
        if not own & {"vm", "upstream", "chaos"}
    }
    assert found == {(TOP / journey.location, True, journey.default) for journey in journeys.load()}


def test_every_source_path_in_the_table_exists() -> None:
    prefixes = {prefix for journey in journeys.load() for prefix in journey.paths}
    assert [prefix for prefix in prefixes if not any(TOP.glob(f"{prefix}*"))] == []


def test_no_journey_is_imported() -> None:
    imported = {each for path in E2E.rglob("*.py") for each in changes.imported_test_code(path)}
    assert imported & set(E2E.rglob("test_*.py")) == set()


@pytest.fixture
def suite(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> pytest.Pytester:
    monkeypatch.setenv("KUBEBOOT_TEST_LOGS", str(pytester.path / "logs"))
    pytester.makeini("[pytest]\nmarkers = machines")
    pytester.makeconftest("from tests.e2e.support.stages import *")
    pytester.makepyfile(test_one=JOURNEY, test_two=JOURNEY)
    return pytester


def test_a_failure_skips_the_rest_of_its_journey_and_keeps_its_own_logs(suite: pytest.Pytester) -> None:
    suite.runpytest().assert_outcomes(passed=2, failed=2, skipped=2)
    one, two = (path.read_text() for path in sorted(suite.path.glob("logs/*/failure.txt")))
    assert "AssertionError: test_one" in one and "AssertionError: test_two" in two


def test_a_selected_stage_runs_after_the_stages_before_it(suite: pytest.Pytester) -> None:
    suite.runpytest("-k", "test_one and second").assert_outcomes(passed=1, failed=1)


def test_each_class_has_its_own_stages(suite: pytest.Pytester) -> None:
    suite.makepyfile(test_classes=CLASSES)
    suite.runpytest("test_classes.py").assert_outcomes(passed=2, failed=1, skipped=1)
    suite.runpytest("-k", "TestGood and second").assert_outcomes(passed=2)


def test_the_duration_of_a_journey_is_printed_beside_its_estimate(suite: pytest.Pytester) -> None:
    suite.makepyfile(**{"tests/e2e/test_use_ipv6": JOURNEY})
    suite.runpytest("tests").stdout.fnmatch_lines(["use_ipv6: 0.? minutes (estimate: *)"])
