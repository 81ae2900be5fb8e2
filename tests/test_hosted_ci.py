"""The GitHub workflows and their scripts. tests/e2e/test_make_release.py runs the scripts in the lab."""

from __future__ import annotations

import os
import random
import re
import shutil
import subprocess
import zipfile
from pathlib import Path
from typing import Any

import pytest
import yaml
from packagelib import release
from packagelib.release import LOCK, TOP

from kubeboot.artifacts import lock
from kubeboot.base import yaml_text
from tests.runner import options

WORKFLOWS = {path.stem: yaml.safe_load(path.read_text()) for path in TOP.glob(".github/workflows/*.yml")}
JOBS = {f"{name}/{key}": job for name, each in WORKFLOWS.items() for key, job in each["jobs"].items()}


@pytest.mark.skipif(not shutil.which("actionlint"), reason="needs actionlint; .ci/lint-workflows installs it")
def test_actionlint_accepts_the_workflows() -> None:
    """CI may skip this test, because Debian has no actionlint and a separate job runs it."""
    subprocess.run(TOP / ".ci/lint-workflows", check=True)


@pytest.mark.needs("shellcheck")
def test_shellcheck_accepts_the_scripts() -> None:
    scripts = [path for path in TOP.glob(".ci/*") if path.is_file() and not path.suffix]
    subprocess.run(("shellcheck", "--severity=warning", *scripts), check=True)


def test_every_job_has_a_timeout_and_only_calls_existing_scripts() -> None:
    for name, job in JOBS.items():
        assert "uses" in job or "timeout-minutes" in job, name
        for command in (step.get("run", "") for step in job.get("steps", ())):
            assert "\n" not in command, f"{name}: move this into a script"
            assert all(os.access(TOP / path, os.X_OK) for path in re.findall(r"\.ci/\S+", command)), command


def test_every_job_that_runs_python_on_the_workstation_sets_up_the_projects_version() -> None:
    others = {"change/lowest-versions": "3.11", "package/init-single": None}
    for name, job in JOBS.items():
        if "checkout" in str(job):
            setups = [step["with"] for step in job["steps"] if "setup-python" in step.get("uses", "")]
            given = setups[-1] if setups else {}
            version = given.get("python-version-file") or given.get("python-version")
            assert version == others.get(name, ".python-version"), name


def test_no_job_that_can_write_checks_out_the_repository() -> None:
    assert all(each["permissions"] == {"contents": "read"} for each in WORKFLOWS.values())
    writing = {name: job for name, job in JOBS.items() if "permissions" in job}
    assert writing.keys() == {"release/publish", "release/site"} and "checkout" not in str(writing)


def test_the_nightly_jobs_run_every_shard_upstream_and_the_vagrant_vms() -> None:
    job = JOBS["nightly/all"]
    shards, line = job["strategy"]["matrix"]["shard"], job["with"]["arguments"]
    runs = [options.parse(line.replace("${{ matrix.shard }}", str(each)).split()) for each in shards]
    assert [(run.suite, run.shard) for run in runs] == [("all", (n + 1, len(runs))) for n in range(len(runs))]
    assert options.parse(JOBS["nightly/upstream"]["with"]["arguments"].split()).suite == "upstream"
    vm = options.parse(JOBS["nightly/vm"]["with"]["arguments"].split())
    assert (vm.suite, vm.paths) == ("vm", ("tests/e2e/test_vm_vagrant.py",))


def complete_lock() -> dict[str, Any]:
    known: dict[str, Any] = {"files": {}, "images": {}}
    for pins in release.all_pinned():
        for name in (*pins.urls(), *pins.image_names()):
            members = {member: {"sha256": "b" * 64} for member in pins.members(name)}
            if name in pins.urls():
                known["files"][name] = {"sha256": "a" * 64, "members": members}
            else:
                known["images"].setdefault(name, {})[pins.arch] = {"digest": "a" * 64, "members": members}
    return known


def wheel_with(known: dict[str, Any], directory: Path) -> Path:
    release.write_known(Path(shutil.copy(TOP / LOCK, directory)), lock.parse(known))
    with zipfile.ZipFile(directory / "kubeboot.whl", "w") as archive:
        archive.write(directory / "lock.yaml", LOCK)
    return directory / "kubeboot.whl"


def test_a_complete_lock_is_released_with_unchanged_pins(tmp_path: Path) -> None:
    release.require_complete(wheel_with(complete_lock(), tmp_path))
    before, after = (yaml_text.load(path.read_bytes()) for path in (TOP / LOCK, tmp_path / "lock.yaml"))
    assert before | {"known": None} == after | {"known": None}


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("kind", ["file", "image", "architecture", "member"])
def test_one_missing_checksum_fails_the_release(kind: str, seed: int, tmp_path: Path) -> None:
    known, draw = complete_lock(), random.Random(seed)  # noqa: S311
    entries = known["files" if kind in ("file", "member") else "images"]
    name = draw.choice([name for name in entries if kind != "member" or entries[name]["members"]])
    if kind in ("file", "image"):
        del entries[name]
    else:
        parts = entries[name].get("members", entries[name])
        del parts[draw.choice(list(parts))]
    with pytest.raises(SystemExit, match=re.escape(name)):
        release.require_complete(wheel_with(known, tmp_path))


@pytest.mark.parametrize("argument", ["--tag=v0.0.0", "--sign-key=missing"])
def test_a_wrong_argument_is_refused_before_any_download(
    argument: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.argv", ["release", argument])
    monkeypatch.delattr(release, "resolve")
    with pytest.raises(SystemExit, match=r"^2$"):
        release.main()
