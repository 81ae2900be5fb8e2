"""Dedicated etcd and load balancer machines get IPv6 with the rest of the cluster, and can change address."""

from __future__ import annotations

import signal

import pytest

from tests.e2e.support.harness import Lab
from tests.e2e.support.ip_families import DUAL_STACK, check_network
from tests.e2e.test_moved import ADMIN, Site
from tests.e2e.test_moved_site import BETWEEN

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=1, workers=2, balancers=1, etcd=3, ipv6=True),
]

ETCD = ("etcd-1", "etcd-2", "etcd-3")
FIRST = ("cp-1", "lb-1", "worker-1", *ETCD)
MANIFEST = "/etc/kubernetes/manifests/kube-apiserver.yaml"


@pytest.fixture(scope="module")
def site(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> Site:
    folder = tmp_path_factory.mktemp("site")
    config = folder / "cluster.yaml"
    config.write_text(DUAL_STACK)
    made = Site(lab, folder)
    made.up(*FIRST)
    made.options = ("--config", str(config), "--yes")
    return made


def check(site: Site, before: dict[str, tuple[str, list[str]]]) -> None:
    """Assert that etcd has the same members at their current addresses, and that its clients use these."""
    assert site.members("etcd-1") == {
        name: (member, [f"https://{site.address(name)}:2380"]) for name, (member, _) in before.items()
    }
    manifest = site.run("cp-1", "cat", MANIFEST)
    assert all(f"https://{site.address(name)}:2379" in manifest for name in ETCD)
    assert "configmap/kept" in site.run("cp-1", *ADMIN, "get", "configmaps", "-o", "name")
    assert "7 unchanged" in site.up(*FIRST, "worker-2")


def test_the_cluster_gets_ipv6_and_then_another_worker(site: Site) -> None:
    site.up(*FIRST)
    site.up(*FIRST, "worker-2")
    site.run("cp-1", *ADMIN, "create", "configmap", "kept")


def test_every_pair_of_machines_communicates_over_ipv4_and_ipv6(site: Site, lab: Lab) -> None:
    check_network(lab, [4, 6])


def test_one_of_three_etcd_members_changes_its_address(site: Site) -> None:
    before = site.members("etcd-1")
    site.move_off("etcd-2", site.free_address(62))
    site.up(*FIRST, "worker-2")
    check(site, before)


def test_etcd_recovers_after_all_addresses_change_and_two_are_swapped(site: Site) -> None:
    before, first, second = site.members("etcd-1"), site.address("etcd-1"), site.address("etcd-2")
    site.move_all_off({"etcd-1": second, "etcd-2": first, "etcd-3": site.free_address(63)})
    site.up(*FIRST, "worker-2", code=-signal.SIGKILL, KUBEBOOT_FAIL=BETWEEN)
    site.up(*FIRST, "worker-2")
    check(site, before)
    assert all("kubeboot-etcd" not in site.run(name, "nft", "list", "tables") for name in ETCD)
