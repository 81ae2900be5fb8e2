"""Adopt a cluster of the oldest minor version, whose kubelets lose pod readiness when they restart.

The cluster first has a single machine, and then also two workers.
"""

from __future__ import annotations

import dataclasses

import pytest
from lablib import lock

from tests.bench import machines
from tests.e2e.support import adoption, kubeadm_cluster
from tests.e2e.support.adoption import without_failed_requests
from tests.e2e.support.harness import Lab, Machine, ill
from tests.e2e.support.kube import kubectl
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=2)]

OLDEST = lock.load(minor=lock.earlier_minors()[0]).kubernetes
ALONE_PORT = 30081


def held(cp: Machine) -> str:
    return kubectl(cp, "get", "services", "-A", "-o", "jsonpath={..publishNotReadyAddresses}")


def test_a_single_machine_is_adopted_without_an_inventory(lab: Lab, cp: Machine) -> None:
    kubeadm_cluster.make(dataclasses.replace(lab, machines=(cp,)), OLDEST)
    adoption.deploy(cp, "alone", 1, ALONE_PORT)
    before, started = adoption.files(lab), adoption.started(cp)
    assert (
        "depend on a single Node: default/alone, kube-system/kube-dns"
        in cp.run("kubeboot", "adopt", "--dry-run").out
    )
    with without_failed_requests(cp, f"http://{cp.address}:{ALONE_PORT}/"):
        cp.run("kubeboot", "adopt")
        assert ill(cp) == []
        assert "already been adopted" in cp.run("kubeboot", "adopt").err
        cp.run("kubeboot", "adopt", "--undo")
    assert (adoption.files(lab) ^ before, adoption.started(cp), held(cp)) == (set(), started, "")


def test_adoption_with_two_workers_disrupts_no_service(lab: Lab, cp: Machine) -> None:
    for name in ("worker-1", "worker-2"):
        kubeadm_cluster.prepare(machines.of(lab.name)[name], kubeadm_cluster.read_catalog(OLDEST))
        kubeadm_cluster.join_worker(lab, name)
    kubeadm_cluster.wait_until_ready(machines.of(lab.name)["cp-1"])
    adoption.deploy(cp)
    started, alone = adoption.started(cp), f"http://{cp.address}:{ALONE_PORT}/"
    with without_failed_requests(lab["worker-1"]), without_failed_requests(lab["worker-2"], alone):
        kubeboot(lab, "adopt")
    assert (adoption.started(cp), held(cp)) == (started, "")
    adoption.require_nothing_left(lab, "cp-1", "worker-1", "worker-2")
