"""`upgrade abort` rolls back from each stage."""

from __future__ import annotations

import pytest

from tests.fakes.datacentre.centre import KILLED, DataCentre

pytestmark = [pytest.mark.sim, pytest.mark.long, pytest.mark.slow]

MILESTONES = ("configmaps/kube-system/kubeboot-config", "/kube-apiserver.yaml", "/kube-proxy", "/bin/kubelet")
"""What the stages change: the record, an API server, an addon and a kubelet."""


def read_versions(centre: DataCentre) -> set[str]:
    store = centre.cluster_of("cp-1")
    kubelets = {node["status"]["nodeInfo"]["kubeletVersion"] for node in store.list("nodes")}
    return kubelets | {pod["spec"]["containers"][0]["image"] for pod in store.list("pods")}


@pytest.mark.parametrize("machines", ["cp-1", "cp-1 cp-2 cp-3 w-1"])
def test_a_killed_or_finished_upgrade_is_rolled_back(machines: str) -> None:
    old = DataCentre()
    old.run(f"up --config {old.config(machines, kubernetesVersion='1.36')}").require_success()
    config = f"--config {old.config(machines)}"
    changes = old.fork().run(f"upgrade apply 1.37 {config}").require_success().changes
    points = [
        next(n for n, change in enumerate(changes, 1) if change.subject.endswith(milestone))
        for milestone in MILESTONES
    ]
    for point in (*points, None):
        centre = old.fork()
        assert centre.run(f"upgrade apply 1.37 {config}", kill_after=point).code == (KILLED if point else 0)
        centre.run(f"upgrade abort {config}").require_success()
        assert read_versions(centre) == read_versions(old)
        centre.run(f"plan {config}").require_success()
