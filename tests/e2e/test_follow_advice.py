"""An operator meets common faults. kubeboot names each cause, and its advice repairs the cluster.

Every stage leaves a healthy cluster behind.
"""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.e2e.support.harness import Lab, Machine, await_health
from tests.e2e.support.on_machine import join_command

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1)]


@pytest.fixture(scope="module")
def worker(lab: Lab) -> Machine:
    return lab["worker-1"]


def only_error(machine: Machine, name: str) -> Any:
    """Require this to be doctor's only error, and return it. Disk errors depend on the test host."""
    findings = json.loads(machine.run("kubeboot", "doctor", "-o", "json", check=False).out)["findings"]
    errors = [each for each in findings if each["level"] == "error" and not each["name"].startswith("Disk")]
    assert [each["name"] for each in errors] == [name], json.dumps(errors, indent=1)
    return errors[0]


def test_a_new_cluster_is_healthy(cp: Machine, worker: Machine) -> None:
    cp.run("kubeboot", "init")
    worker.run(*join_command(cp))
    await_health(cp, worker)


@pytest.mark.parametrize("unit", ["kubelet", "containerd"])
def test_a_stopped_service_is_the_only_error(cp: Machine, unit: str) -> None:
    cp.run("systemctl", "stop", unit)
    cp.run("sh", "-c", only_error(cp, f"Unit-{unit}")["hint"])
    await_health(cp)
