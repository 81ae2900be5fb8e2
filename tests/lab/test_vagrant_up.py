"""`vagrant up` on a host where other containers are being created and removed."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from lablib import machine_vagrant
from lablib.machine_state import Lab

from kubeboot.base import errors

VANISHED = "Stderr: Error: No such object: 0251bc483d3b"


@pytest.fixture
def lab(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Lab:
    monkeypatch.setattr(Lab, "directory", tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    return Lab("demo", "docker", "", subnet="")


def write_vagrant(directory: Path, script: str) -> None:
    (directory / "vagrant").write_text(f"#!/bin/sh\n{script}\n")
    (directory / "vagrant").chmod(0o755)


def test_vagrant_up_is_retried_if_another_container_disappears(lab: Lab, tmp_path: Path) -> None:
    write_vagrant(tmp_path, f"cd {tmp_path}; test -e again && exit; touch again; echo '{VANISHED}'; exit 1")
    machine_vagrant.up(lab)
    assert (tmp_path / "vagrant.log").read_text() == f"{VANISHED}\n"


@pytest.mark.parametrize(("message", "times"), [("no space left", 1), (VANISHED, 5)])
def test_other_failures_are_not_retried_and_retries_are_limited(
    lab: Lab, tmp_path: Path, message: str, times: int
) -> None:
    write_vagrant(tmp_path, f"echo '{message}'; exit 1")
    with pytest.raises(errors.KubebootError, match=message):
        machine_vagrant.up(lab)
    assert (tmp_path / "vagrant.log").read_text() == f"{message}\n" * times
