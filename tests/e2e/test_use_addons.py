"""An operator enables, uses and removes the built-in addons, and then repeats the setup with IPv6 only.

The first cluster has an external cloud provider, whose controller is a custom addon. Its firewalls drop
traffic by default, and its kubelets remove unused images, which no registry can replace.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.support import addons, firewalls, image_collection, ip_families
from tests.e2e.support.addon_uses import USES
from tests.e2e.support.addons import free_addresses, same_objects
from tests.e2e.support.harness import SUPPORT, Lab, Machine, await_health, eventually, ill
from tests.e2e.support.kube import apply, configmaps, get, items, kubectl
from tests.e2e.support.on_machine import join_command

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1, addons=True, ipv6=True)]

NODE = """\
apiVersion: kubeboot.io/v1alpha1
kind: Cluster
node:
  kubeletExtraArgs: [{name: cloud-provider, value: external}]
"""
CLUSTER = NODE + "addons: {lab-cloud: {}}\naddonTemplates: {directory: /root/addons}\n"


@pytest.fixture(scope="module")
def before(cp: Machine) -> set[str]:
    """Return the cluster-scoped objects from before the first built-in addon."""
    return addons.cluster_objects(cp)


def test_the_cloud_controller_initializes_the_nodes(lab: Lab, cp: Machine, place: Path) -> None:
    for machine in lab.machines:
        machine.run("nft", "-f", "-", stdin=firewalls.RULES)
    addons.copy_files(cp, SUPPORT / "lab-cloud")
    cp.run("kubeboot", "init", "--open-firewall", "--config", "-", stdin=CLUSTER.encode())
    assert {pod["status"]["phase"] for pod in items(cp, "pods", "-A", "-lk8s-app=kube-dns")} == {"Running"}
    lab["worker-1"].run(*join_command(cp), "--open-firewall", "--config", "-", stdin=NODE.encode())
    specs = [node["spec"] for node in items(cp, "nodes")]
    assert {spec["providerID"] for spec in specs} == {"lab://cp-1", "lab://worker-1"}
    assert not any("uninitialized" in taint["key"] for spec in specs for taint in spec.get("taints", ()))
    assert ill(cp) == []
    image_collection.start(lab, place)


@pytest.mark.usefixtures("before")
@pytest.mark.parametrize("name", USES)
def test_an_addon_works(cp: Machine, name: str) -> None:
    addons.enable(cp, name, *([f"--set=addresses={free_addresses(cp)}"] if name == "metallb" else []))
    USES[name](cp)
    assert addons.enable(cp, name)["changed"] == 0
    assert ill(cp) == []


def test_the_addons_reach_each_other_through_the_firewalls(lab: Lab, cp: Machine) -> None:
    for machine, other in (lab.machines, lab.machines[::-1]):
        connect = ("timeout", "3", "bash", "-c", f"exec 3<>/dev/tcp/{other.address}/7946")
        eventually("MetalLB's speaker", 60, lambda m=machine, c=connect: m.run(*c, check=False).code == 0)
    addons.await_scrapes(cp, 2)
    assert ill(lab["worker-1"]) == []


def test_all_pods_start_again_after_image_garbage_collection(lab: Lab) -> None:
    image_collection.check_pods_start_again(lab)


def test_the_addons_are_removed_completely(cp: Machine, before: set[str]) -> None:
    with same_objects(cp, before):
        for name in reversed(list(USES)):
            addons.disable(cp, name, "--delete-volumes")


def test_the_addons_work_over_ipv6(lab: Lab, cp: Machine) -> None:
    for machine in reversed(lab.machines):
        machine.run("kubeboot", "reset", "--yes")
        machine.run("rm", "-f", "/var/lib/kubelet/config.yaml.d/99-eager.conf")
        machine.run("nft", "delete", "table", "inet", "filter")
    cp.run("kubeboot", "init", *ip_families.IPV6)
    lab["worker-1"].run(*join_command(cp))
    prefix = ip_families.address(cp).rpartition(":")[0]
    addons.enable(cp, "metallb", "--set", f"addresses={prefix}:200-{prefix}:20f")
    for name in ("metrics-server", "local-path", "victoria-metrics", "victoria-logs", "gateway"):
        addons.enable(cp, name)
    addons.await_scrapes(cp, 2)
    apply(cp, ip_families.WEB)
    kubectl(cp, "create", "ingress", "web", "--class=contour", "--rule=/*=web:80")
    [ingress] = get(cp, "service", "-n", "projectcontour", "envoy")["status"]["loadBalancer"]["ingress"]
    eventually("the site", 120, lambda: ip_families.answers(lab["worker-1"], ingress["ip"]))


def test_a_snapshot_is_restored_over_ipv6(lab: Lab, cp: Machine) -> None:
    kubectl(cp, "create", "configmap", "kept")
    cp.run("kubeboot", "etcd", "snapshot", "save", "/root/etcd.db")
    kubectl(cp, "delete", "configmap", "kept")
    cp.run("kubeboot", "etcd", "snapshot", "restore", "/root/etcd.db", "--yes")
    eventually("the ConfigMap", 60, lambda: "configmap/kept" in configmaps(cp))
    await_health(*lab.machines, seconds=300)
