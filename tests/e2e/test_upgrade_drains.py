"""An upgrade across three minor versions drains each worker once, and can be rolled back."""

from __future__ import annotations

from pathlib import Path

import pytest
from lablib import lock

from tests.e2e.support.harness import Lab, await_health
from tests.e2e.support.kube import images, kubectl, versions
from tests.e2e.support.traffic import in_use
from tests.e2e.support.upgrading import NEW, OLD, upgrading_until
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=2)]

FIRST = lock.load(minor="1.34").kubernetes


def test_an_upgrade_killed_between_two_minor_versions_is_reported_as_unfinished(
    lab: Lab, tmp_path: Path
) -> None:
    config = tmp_path / "old.yaml"
    config.write_text(f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\nkubernetesVersion: {FIRST}\n")
    kubeboot(lab, "up", "--config", str(config))
    plan = kubeboot(lab, "upgrade", "plan", "1.37", code=10).out
    print(plan)
    assert f"cannot return to {FIRST}" in plan
    with upgrading_until(lab, "Install kubectl", tmp_path / "home") as run:
        run.kill()
    assert set(versions(lab).values()) == {FIRST}
    assert f"kubeboot upgrade apply {NEW}" in kubeboot(lab, "up", code=7).err


def test_each_worker_is_drained_once(lab: Lab) -> None:
    with in_use(lab) as (web, _):
        output = kubeboot(lab, "upgrade", "apply", "1.37", "-v").err
    changes = [line for line in output.splitlines() if "✓ " in line and "(unchanged)" not in line]
    for name in ("worker-1", "worker-2"):
        assert sum(f"Cordon {name}" in line for line in changes) == 1
    assert set(versions(lab).values()) == {NEW} and images(lab) >= {NEW, "3.7.3-0"}
    assert len(web.good) > 100 and web.failed == []
    kubeboot(lab, "plan")


def test_abort_rolls_back_to_a_minor_version_that_the_kubelets_skipped(lab: Lab) -> None:
    kubectl(lab["cp-1"], "delete", "deployment/web", "pdb/web")
    kubeboot(lab, "upgrade", "abort")
    assert set(versions(lab).values()) == {OLD} and NEW not in images(lab)
    await_health(lab["cp-1"])
