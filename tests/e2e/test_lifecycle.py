"""A cluster's whole life, during which no request to its Service may fail.

kubeboot creates a cluster of the previous minor version, upgrades it, backs it up, restores it on a spare
machine, and removes it.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.support import adoption, kubeadm_cluster, small_site
from tests.e2e.support.harness import Lab, Machine
from tests.e2e.support.kube import images, items, versions
from tests.e2e.support.small_site import MAX_PODS, OWN_FLAG, Site
from tests.e2e.support.upgrading import NEW, OLD
from tests.e2e.support.verifying import NEED_ADDONS
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.machines(control_planes=2, workers=1, since="1.36")]


@pytest.fixture(scope="module")
def site(lab: Lab, place: Path) -> Iterator[Site]:
    hosts = small_site.prepare(lab, place)
    settings = {"apiServer": {"extraArgs": [OWN_FLAG]}, "kubelet": {"maxPods": MAX_PODS}}
    config = adoption.write_config(place / "old.yaml", kubernetesVersion=OLD, **settings)
    kubeboot(lab, "up", "--config", config, inventory=hosts)
    with small_site.serving(lab, hosts, NEED_ADDONS) as site:
        yield site


def test_up_creates_a_cluster_of_the_previous_minor_version(site: Site) -> None:
    assert versions(site.lab) == {"cp-1": OLD, "worker-1": OLD}


def test_upgrade_replaces_every_component(lab: Lab, cp: Machine, site: Site) -> None:
    """Only the control plane is drained, because the pods of a single worker have nowhere to go."""
    on_cp = ("pods", "--field-selector=spec.nodeName=cp-1")
    assert items(cp, *on_cp)
    kubeboot(lab, "upgrade", "apply", NEW, inventory=site.hosts)
    assert items(cp, *on_cp) == [], "the Node was not drained"
    assert set(versions(lab).values()) == {NEW}
    pinned = map(kubeadm_cluster.read_catalog().image, ("kube-apiserver", "etcd", "haproxy"))
    assert images(lab) == {image.name.rpartition(":")[2] for image in pinned}
    proxies = items(cp, "pods", "-n", "kube-system", "-l", "k8s-app=kube-proxy")
    assert [pod["spec"]["containers"][0]["image"].rpartition(":")[2] for pod in proxies] == [NEW, NEW]
    site.check(cp)


def test_the_restore_of_a_snapshot_can_be_previewed(cp: Machine, site: Site) -> None:
    cp.run("kubeboot", "etcd", "snapshot", "save", "/root/etcd.db")
    cp.run("kubeboot", "etcd", "snapshot", "restore", "/root/etcd.db", "--dry-run")


def test_restore_replaces_the_lost_control_plane(site: Site) -> None:
    site.lose_and_restore_control_plane()


def test_down_leaves_no_process_key_or_data(site: Site) -> None:
    site.remove()
