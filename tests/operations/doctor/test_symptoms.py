"""A likely cause is something on which the failed step depends."""

from __future__ import annotations

import pytest

from kubeboot.base.errors import Symptom
from kubeboot.engine.step import CLUSTER
from kubeboot.operations.doctor import symptoms
from kubeboot.operations.doctor.examination import Diagnosis
from kubeboot.preflight.model import Finding

HAPROXY, FLANNEL = "load-balancer/manifest", "network/daemonset-kube-flannel-ds"


def causes(step: str, found: str, *skipped: tuple[str, str]) -> list[str]:
    diagnosis = Diagnosis(tuple(Finding(name, "", "", host="cp-1") for name in found.split()), 0)
    return [each.name for each in symptoms.explaining([Symptom(step, skipped=frozenset(skipped))], diagnosis)]


@pytest.mark.parametrize("step", ["proxy/root-ca", "network/root-ca", "network/pod-cidr", "token/bootstrap"])
def test_a_wait_for_the_controller_manager_depends_only_on_that(step: str) -> None:
    assert causes(step, "LoadBalancer API VirtualIP Flannel Pod-kube-scheduler-cp-1 Pod-kube-proxy-a") == []
    for name in ("Pod-kube-controller-manager-cp-1", "APIServer", "RuntimeData"):
        assert causes(step, f"LoadBalancer {name}") == [name]
    assert causes(step, "Etcd APIServer") == ["Etcd"]


@pytest.mark.parametrize(("step", "finding", "skipped"), [
    ("node/ready", "LoadBalancer", ("cp-1", HAPROXY)),
    ("node/ready", "VirtualIP", ("cp-1", "virtual-ip/manifest")),
    ("node/mark", "Flannel", (CLUSTER, FLANNEL)),
    ("control-plane/ready", "Pod-kube-scheduler-cp-1", ("cp-1", "control-plane/kube-scheduler")),
    ("etcd/started", "Unit-kubelet", ("cp-1", "kubelet/service")),
])  # fmt: skip
def test_a_component_that_the_run_has_not_reached_is_no_cause(
    step: str, finding: str, skipped: tuple[str, str]
) -> None:
    assert causes(step, finding) == [finding]
    assert causes(step, finding, skipped) == []
    assert causes(step, finding, ("cp-2", skipped[1])) == [finding]
