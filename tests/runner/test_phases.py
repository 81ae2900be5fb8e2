"""Which tests each command line of `tests/run` selects."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.runner import TOP, changes, journeys, options, phases
from tests.runner.journeys import Journey

TABLE = journeys.load()
ALL = [journey.location for journey in TABLE]
DEFAULT = [journey.location for journey in TABLE if journey.default]
LONG = next(path for path in ALL if path not in DEFAULT)
LIFECYCLE = "tests/e2e/test_lifecycle.py"


def selected(line: str) -> list[str]:
    return [path for phase in phases.plan(options.parse(line.split())) for path in phase.paths]


@pytest.mark.parametrize(
    ("line", "paths"),
    [
        ("", ["tests", *DEFAULT]),
        ("-x --fast", ["tests"]),
        ("--all", ["tests", *ALL]),
        ("--all -x tests/pki/", ["tests/pki"]),
        ("--fast --ignore tests/pki --maxfail 2", ["tests"]),
        ("tests/e2e", DEFAULT),
        (f"{LONG} tests/base/test_log.py::test_a", ["tests/base/test_log.py::test_a", LONG]),
        (f"--fast {LIFECYCLE}", []),
        ("--vm", ["tests/e2e"]),
    ],
)
def test_suites_and_paths_select_the_tests(line: str, paths: list[str]) -> None:
    assert selected(line) == paths


def test_the_core_includes_the_default_run_and_fits_four_hours() -> None:
    core = set(selected("--core"))
    assert set(selected("")) < core < set(selected("--all"))
    assert sum(journey.minutes for journey in TABLE if journey.location in core) <= 240


@pytest.mark.slow
def test_the_core_runs_the_long_tests_except_those_that_take_hours() -> None:
    (phase,) = phases.plan(options.parse(["--core", "--co", "tests/faults/test_slow_answers.py"]))
    listed = subprocess.check_output(phase.command, cwd=TOP, text=True)
    assert "test_the_api_may_stall" in listed
    assert listed.count("test_every_single_fault") == 1, "only its default scene runs"


def test_the_previous_kubernetes_is_built_only_for_journeys_that_use_it() -> None:
    assert journeys.build_options(["tests/e2e/test_init_and_join.py::test_a"]) == ()
    assert journeys.build_options(DEFAULT) == ("--since", "1.36")


def test_a_path_may_be_relative_to_the_current_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(TOP / "tests")
    assert selected("pki") == ["tests/pki"]
    assert selected("--fast -k pki") == ["tests"]


def test_expressions_narrow_every_phase() -> None:
    first, second = phases.plan(options.parse(["-k", "a or b", "-m", "sim or ssh"]))
    assert first.command[-4:] == ("-m", "(not long) and (sim or ssh)", "-k", "a or b")
    assert second.command[-4:] == ("-m", "(cluster) and (sim or ssh)", "-k", "a or b")


@pytest.mark.parametrize(
    "line", ["--shard 0/2", "--shard 3/2", "--shard 2", "--vm --shard 1/2", "--stand-ins", "tests/missing"]
)
def test_an_invalid_command_line_is_refused(line: str) -> None:
    with pytest.raises(SystemExit, match="2"):
        options.parse(line.split())


@pytest.mark.parametrize("count", [1, 3, 8])
def test_the_shards_together_run_everything_once(count: int) -> None:
    paths = [path for number in range(count) for path in selected(f"--all --shard {number + 1}/{count}")]
    assert sorted(paths) == sorted(selected("--all"))


@given(st.lists(st.integers(1, 30), min_size=1), st.integers(1, 12))
def test_shards_differ_by_at_most_one_journey(minutes: list[int], count: int) -> None:
    shards = journeys.divide((Journey(str(n), each) for n, each in enumerate(minutes)), count, reserved=0)
    sums = [sum(journey.minutes for journey in shard) for shard in shards]
    assert sum(sums) == sum(minutes) and max(sums) - min(sums) <= max(minutes)


def test_a_change_selects_the_journeys_that_cover_it() -> None:
    def covering(path: str) -> list[str]:
        return [journey.location for journey in changes.covering([path], TABLE)]

    assert covering("LICENSE") == []
    assert covering("kubeboot/unlisted.py") == DEFAULT
    assert covering("kubeboot/components/control_plane/availability.py") == DEFAULT
    assert "tests/e2e/test_restore_backup.py" in covering("kubeboot/operations/backup/plans/reconnection.py")
    assert covering(LIFECYCLE) == [LIFECYCLE]
    users = ["tests/e2e/test_adopt_and_restore.py", "tests/e2e/test_encrypt_traffic.py", LIFECYCLE]
    assert covering("tests/e2e/support/outside_client.py") == users
    assert {LIFECYCLE} < set(covering("kubeboot/operations/upgrade/new.py")) < set(ALL)


@pytest.mark.needs("git")
def test_changes_include_commits_edits_and_new_files(tmp_path: Path) -> None:
    script = """git init -b main; git config user.name Test; git config user.email test@example.invalid
        git config commit.gpgsign false; echo 1 | tee kept edited moved; git add .; git commit -m base
        git switch -c topic; git mv moved target; git commit -m move; echo 2 | tee edited 'new file'"""
    subprocess.run(("sh", "-ec", script), cwd=tmp_path, check=True)
    assert changes.since("", tmp_path) == {"edited", "moved", "target", "new file"}
    assert changes.since("HEAD", tmp_path) == {"edited", "new file"}
    with pytest.raises(changes.UnknownCommit):
        changes.since("missing", tmp_path)
