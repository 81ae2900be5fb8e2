"""kubeboot creates a cluster when installed by pip outside the checkout, with the newest dependencies."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.e2e.support.harness import TOP, Lab
from tests.e2e.support.kube import nodes
from tests.e2e.support.restoring import write_inventory
from tests.pyz_support import build_release

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines()]


def wheel(directory: Path) -> str:
    return next(build_release(directory).parent.glob("kubeboot-*.whl")).as_uri()


def git_url(directory: Path) -> str:
    """Older versions of pip reject a URL without a host after `NAME @`."""
    return TOP.as_uri().replace("file://", "git+file://localhost")


@pytest.mark.parametrize("source", [wheel, git_url])
def test_the_installed_package_creates_a_cluster(
    lab: Lab, tmp_path: Path, source: Callable[[Path], str]
) -> None:
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    environment["PATH"] = f"{tmp_path}/venv/bin:{os.defpath}"

    def run(*argv: str | Path) -> None:
        subprocess.run(argv, cwd=tmp_path, env=environment, check=True)

    run(sys.executable, "-m", "venv", "venv")
    run("pip", "install", "--quiet", "--no-compile", f"kubeboot[ansible] @ {source(tmp_path / 'tree')}")
    inventory = write_inventory(lab, tmp_path / "hosts.json", "cp-1")
    run("kubeboot", "up", "-i", inventory)
    assert [*nodes(lab)] == ["cp-1"]
    run("kubeboot", "down", "--yes", "-i", inventory)
