"""Adopt a kubeadm cluster, reboot it, and restore it on a machine without kubeadm. No request may fail."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.support import adoption, kubeadm_cluster, small_site
from tests.e2e.support.harness import Lab, Machine
from tests.e2e.support.kube import kubectl, versions
from tests.e2e.support.power import count_reboots, start_after_reboots
from tests.e2e.support.small_site import MAX_PODS, OWN_FLAG, Site
from tests.e2e.support.upgrading import OLD
from tests.e2e.support.verifying import WITHOUT_POLICIES
from tests.e2e.support.workstation import kubeboot

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=2, workers=1, since="1.36"),
]

CA = "/etc/kubernetes/pki/ca.crt"


@pytest.fixture(scope="module")
def site(lab: Lab, cp: Machine, place: Path) -> Iterator[Site]:
    hosts, worker = small_site.prepare(lab, place), lab["worker-1"]
    settings = {"apiServer": {"extraArgs": [OWN_FLAG]}}
    kubeadm_cluster.make(dataclasses.replace(lab, machines=(cp, worker)), OLD, settings=settings)
    edit = f"echo 'maxPods: {MAX_PODS}' >>/var/lib/kubelet/config.yaml && systemctl restart kubelet"
    worker.run("sh", "-c", edit)
    with small_site.serving(lab, hosts, WITHOUT_POLICIES) as site:
        yield site


def test_adopt_restarts_no_workload(lab: Lab, cp: Machine, site: Site) -> None:
    pods, ca = adoption.started(cp), cp.run("cat", CA).out
    kubeboot(lab, "adopt", inventory=site.hosts)
    assert (adoption.started(cp), cp.run("cat", CA).out) == (pods, ca)
    assert set(versions(lab).values()) == {OLD}
    site.check(cp)


def test_os_reboot_restarts_each_machine_once(lab: Lab, cp: Machine, site: Site) -> None:
    start_after_reboots(lab)
    worker = lab["worker-1"]
    site.client.nodes = (worker, cp)
    kubeboot(lab, "os", "reboot", inventory=site.hosts)
    site.client.nodes = (worker,)
    assert count_reboots(lab, "cp-1", "worker-1") == [1, 1]
    site.check(cp)


def test_restore_replaces_the_lost_control_plane(lab: Lab, cp: Machine, site: Site) -> None:
    kubectl(cp, "drain", "cp-1", "--ignore-daemonsets", "--timeout=120s")  # The Service must outlive it.
    kubectl(cp, "rollout", "status", "deployment/web", "--timeout=120s")
    kubectl(cp, "uncordon", "cp-1")
    adoption.copy_resolv_conf(cp, lab["cp-2"])
    site.lose_and_restore_control_plane()


def test_down_leaves_no_process_key_or_data(site: Site) -> None:
    site.remove()
