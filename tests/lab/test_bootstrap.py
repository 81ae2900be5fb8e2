"""The lab looks up its virtual environment once, and child processes reuse the result."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from lablib import bootstrap

HERE, THERE = Path("/src/here"), Path("/src/there")


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[Path]:
    """Record each `.ci/venv` that is run. Each one prints the environment of the current Python."""
    runs: list[Path] = []

    def run(argv: list[Path], **_: object) -> subprocess.CompletedProcess[bytes]:
        runs.append(argv[0])
        return subprocess.CompletedProcess(argv, 0, f"{sys.prefix}\n".encode())

    monkeypatch.setattr(subprocess, "run", run)
    monkeypatch.setenv(bootstrap.ENTERED, "")
    return runs


def test_the_venv_is_looked_up_once_per_checkout(asked: list[Path]) -> None:
    bootstrap.enter(HERE)
    bootstrap.enter(HERE)
    assert asked == [HERE / ".ci/venv"]


def test_each_checkout_has_its_own_venv(asked: list[Path]) -> None:
    bootstrap.enter(HERE)
    bootstrap.enter(THERE)
    assert asked == [HERE / ".ci/venv", THERE / ".ci/venv"]


def test_a_python_outside_the_venv_re_executes_with_the_venv_python(
    asked: list[Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    started: list[str] = []
    monkeypatch.setenv(bootstrap.ENTERED, f"{HERE}=/environment")
    monkeypatch.setattr(os, "execv", lambda python, argv: started.append(python))
    bootstrap.enter(HERE)
    assert started == ["/environment/bin/python"] and asked == []
