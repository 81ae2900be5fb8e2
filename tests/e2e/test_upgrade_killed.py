"""An upgrade that is killed repeatedly and resumed from other home directories gives the same result."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.support.harness import Lab, await_health
from tests.e2e.support.kube import KUBECTL, images, versions
from tests.e2e.support.power import power
from tests.e2e.support.upgrading import NEW, OLD, make_old_cluster, upgrading_until
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=1)]

STEPS = (
    "Copy the new executables next to the old ones",
    "Record the upgrade",
    "Wait for the API server to exit",
    "Write the kube-apiserver static pod manifest",
    "Wait for the API server to exit",
    "Stop the static pods that the kubelet will recreate",
    "Install kubelet",
)
"""The steps at which to kill, in order. After some, the only API server or the kubelet is stopped."""
STAGES = (
    "Record the upgrade",
    "Start the API server again",
    "Wait for the addons on every Node",
    "Wait for cp-1 to run v1.37.3",
)
"""The last step of each stage."""


@pytest.fixture(scope="module")
def old(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> Lab:
    """Create a cluster of the previous minor version, with some data."""
    make_old_cluster(lab, tmp_path_factory.mktemp("config"))
    lab["cp-1"].run(*KUBECTL, "create", "configmap", "kept", "--from-literal=a=b")
    return lab


def test_each_run_continues_where_the_last_one_was_killed(old: Lab, tmp_path: Path) -> None:
    for number, step in enumerate(STEPS):
        with upgrading_until(old, step, tmp_path / str(number)) as run:
            run.kill()
    kubeboot(old, "upgrade", "apply", "1.37")
    require_whole(old, NEW, OLD)


def test_abort_rolls_back_from_each_stage(old: Lab, tmp_path: Path) -> None:
    if OLD not in images(old):
        kubeboot(old, "upgrade", "abort")
    require_whole(old, OLD, NEW)
    for number, step in enumerate(STAGES):
        with upgrading_until(old, step, tmp_path / str(number)) as run:
            run.kill()
        kubeboot(old, "upgrade", "abort")
        require_whole(old, OLD, NEW)


def test_the_upgrade_resumes_after_a_power_loss(old: Lab, tmp_path: Path) -> None:
    for number, step in enumerate(STEPS[2::3]):
        with upgrading_until(old, step, tmp_path / str(number)) as run:
            power(old, old["cp-1"], "kill")
            assert run.wait(240) != 0
        power(old, old["cp-1"], "start")
    kubeboot(old, "upgrade", "apply", "1.37")
    require_whole(old, NEW, OLD)


def require_whole(lab: Lab, version: str, other: str) -> None:
    """Assert that the cluster runs this version, still has its data, and is healthy."""
    assert set(versions(lab).values()) == {version} and other not in images(lab)
    kept = (*KUBECTL, "get", "configmap", "kept", "-o", "jsonpath={.data.a}")
    assert lab["cp-1"].run(*kept).out == "b"
    await_health(lab["cp-1"])
    if version == NEW:
        kubeboot(lab, "plan")
