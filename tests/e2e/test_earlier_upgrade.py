"""The current kubeboot upgrades a cluster of the previous minor version created by an earlier kubeboot."""

from __future__ import annotations

import pytest
from lablib import lock

from tests.e2e.support import earlier
from tests.e2e.support.harness import Lab, await_health
from tests.e2e.support.kube import images, kubectl, versions
from tests.e2e.support.upgrading import NEW, OLD
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1)]


def test_the_cluster_is_upgraded_to_the_next_minor_version(lab: Lab) -> None:
    cp, worker = lab["cp-1"], lab["worker-1"]
    earlier.share_bundle(lab, lock.load(minor="1.36"))
    for machine in (cp, worker):
        earlier.install(machine, earlier.OLDEST, f"{earlier.HEAD}kubernetesVersion: {OLD}\n")
    earlier.make_cluster(cp, worker)
    assert set(versions(lab).values()) == {OLD}
    kubectl(cp, "create", "configmap", "kept", "--from-literal=a=b")
    kubeboot(lab, "upgrade", "plan", code=10)
    kubeboot(lab, "upgrade", "apply", "1.37")
    assert set(versions(lab).values()) == {NEW} and OLD not in images(lab)
    assert kubectl(cp, "get", "configmap", "kept", "-o", "jsonpath={.data.a}") == "b"
    await_health(cp)
    kubeboot(lab, "up")
    kubeboot(lab, "plan")
