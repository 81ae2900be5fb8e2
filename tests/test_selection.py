"""Which tests a pytest command line selects."""

from __future__ import annotations

import shlex

import pytest

from tests import selection

# The name of each test lists its marks.
SUITE = {
    "test_memory": "sim slow long chaos long_chaos",
    "e2e/test_lab": "cluster cluster_long cluster_chaos vm upstream",
}


@pytest.fixture
def suite(pytester, monkeypatch):
    pytester.makeini("[pytest]\nfilterwarnings = ignore::pytest.PytestUnknownMarkWarning")
    for file, names in SUITE.items():
        lines = ["import pytest"]
        for name in names.split():
            lines += [*(f"@pytest.mark.{mark}" for mark in name.split("_")), f"def test_{name}(): pass"]
        pytester.makepyfile(**{file: "\n".join(lines)})
    monkeypatch.setattr(selection, "E2E", pytester.path / "e2e")
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    return lambda line: pytester.inline_run(
        "-pno:unraisableexception", *shlex.split(line), plugins=[selection]
    )


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("", "sim"),
        (".", "sim slow"),
        ("e2e", ""),
        ("-k 'slow or cluster'", "slow"),
        (". e2e -m 'not slow'", "sim"),
        (". e2e -m 'not (vm or slow)'", "sim"),
        (". e2e -m long", "long"),
        ("-m 'long or not long'", "sim slow long"),
        ("-m cluster", "cluster cluster_long"),
        ("-m 'cluster and not long'", "cluster"),
        ("-m 'vm or not slow'", "sim vm"),
        ("test_memory.py", "sim slow long"),
        ("e2e/../e2e/test_lab.py::test_vm", "vm"),
        ("e2e/test_lab.py -m 'not long'", "cluster vm upstream"),
        ("--chaos -m chaos", "chaos long_chaos"),
        ("--chaos -m chaos e2e/test_lab.py", "cluster_chaos"),
    ],
)
def test_expensive_tests_run_only_on_request(suite, line, expected):
    passed, skipped, failed = suite(line).listoutcomes()
    assert not skipped and not failed
    assert {report.head_line.removeprefix("test_") for report in passed} == set(expected.split())


def test_plain_pytest_does_not_import_the_machine_tests_and_says_what_it_left_out(suite, pytester, capsys):
    pytester.makepyfile(**{"e2e/conftest": "raise ImportError"})
    assert suite("").ret == pytest.ExitCode.OK
    assert "`pytest tests` adds the slow ones" in capsys.readouterr().out
