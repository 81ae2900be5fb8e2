"""An adoption does not wait for a kubelet that backs off before it reports the new etcd pod."""

from __future__ import annotations

import pytest

from kubeboot.components.upgrade.kubelet_restart import RestartKubelet
from kubeboot.engine.step import Drift
from tests.fakes.datacentre import kubeadm
from tests.fakes.datacentre.centre import DataCentre, roles
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]


@pytest.mark.parametrize(
    ("names", "version", "restarts"),
    [("cp-1", "v1.36.8", 2), ("cp-1", "v1.34.12", 1), long("cp-1 cp-2 cp-3", "v1.36.8", 1)],
)
def test_only_a_single_control_plane_whose_pods_stay_ready_restarts_its_kubelet_again(
    monkeypatch: pytest.MonkeyPatch, names: str, version: str, restarts: int
) -> None:
    monkeypatch.setattr(RestartKubelet, "check", lambda *_: Drift("it has not reported etcd"))
    centre, machines = DataCentre(), roles(names)
    kubeadm.create(centre, machines, version)
    adopted = centre.run(f"adopt --config {centre.config(machines)}").require_success()
    stopped = [each.subject for each in adopted.disruptions if each.machine == "cp-1"]
    assert stopped.count("kubelet") == restarts, stopped
