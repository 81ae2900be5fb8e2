"""An operator meets common faults. kubeboot names each cause, and its advice repairs the cluster.

Every stage leaves a healthy cluster behind.
"""

from __future__ import annotations

import pytest

from tests.e2e.support.harness import Lab, Machine, await_health
from tests.e2e.support.on_machine import join_command

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1)]


@pytest.fixture(scope="module")
def worker(lab: Lab) -> Machine:
    return lab["worker-1"]


def test_a_new_cluster_is_healthy(cp: Machine, worker: Machine) -> None:
    cp.run("kubeboot", "init")
    worker.run(*join_command(cp))
    await_health(cp, worker)
