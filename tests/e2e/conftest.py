"""Fixtures that provide the lab machines of a test module.

A module requests machines with `pytestmark = [pytest.mark.cluster, pytest.mark.machines(workers=2)]`.
"""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.support.harness import Lab, Machine
from tests.e2e.support.stages import (  # noqa: F401
    pytest_collection_modifyitems,
    pytest_runtest_makereport,
    pytest_runtest_setup,
    pytest_terminal_summary,
)

SEED = 606


@pytest.fixture(scope="module")
def seed(request: pytest.FixtureRequest) -> int:
    """Return the random seed. --chaos picks a new seed for each run, and KUBEBOOT_SEED repeats one."""
    drawn = random.SystemRandom().randrange(1, 1 << 32) if request.config.getoption("--chaos") else SEED
    found = int(os.environ.get("KUBEBOOT_SEED", drawn))
    print(f"KUBEBOOT_SEED={found}")
    return found


@pytest.fixture(scope="module")
def lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    """Boot the machines in the `machines` mark, with kubeboot and the bundle, and remove them afterwards."""
    with Lab.up(request, **request.node.get_closest_marker("machines").kwargs) as lab:
        yield lab


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a directory on the workstation that all stages of a journey share."""
    return tmp_path_factory.mktemp("workstation")


@pytest.fixture(scope="module")
def cp(lab: Lab) -> Machine:
    """Return the first control plane machine."""
    return lab["cp-1"]
