"""Upgrade real machines to the next Kubernetes minor version and roll back, while the cluster is in use."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.support.harness import Lab
from tests.e2e.support.kube import KUBECTL, images, versions
from tests.e2e.support.traffic import in_use
from tests.e2e.support.upgrading import NEW, OLD, make_old_cluster
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=3, workers=2)]


def test_up_creates_a_cluster_of_the_previous_minor_version(lab: Lab, tmp_path: Path) -> None:
    make_old_cluster(lab, tmp_path)


def test_the_cluster_is_upgraded_without_a_failed_request(lab: Lab) -> None:
    plan = kubeboot(lab, "upgrade", "plan", code=10)
    assert NEW in plan.out and "etcd" in plan.out
    with in_use(lab) as (web, api):
        kubeboot(lab, "upgrade", "apply", "1.37")
    assert set(versions(lab).values()) == {NEW} and images(lab) >= {NEW, "3.7.3-0"}
    assert OLD not in images(lab)
    stored = lab["cp-1"].run(*KUBECTL, "get", "configmaps", "-l", "by=user", "-o", "name").out.split()
    assert {f"configmap/written-{number}" for number in api.good} <= {*stored}
    assert len(web.good) > 100 and web.failed == []
    assert api.gap < 5
    kubeboot(lab, "upgrade", "plan", code=0)
    kubeboot(lab, "plan")


def test_abort_rolls_back_the_upgrade(lab: Lab) -> None:
    kubeboot(lab, "upgrade", "abort")
    assert set(versions(lab).values()) == {OLD}
    assert OLD in images(lab) and NEW not in images(lab)
