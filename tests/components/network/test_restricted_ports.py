"""`networking.restrictPorts`: which clusters and ports it applies to, and how it is turned on and off."""

from __future__ import annotations

import dataclasses
import fnmatch

import pytest

from kubeboot import render
from kubeboot.components.network import restricted_ports
from kubeboot.components.network.restricted_ports import TABLE
from kubeboot.config import existing_cluster, new_cluster
from kubeboot.config.node import NodeSettings
from kubeboot.config.problems import ConfigProblems
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.objects import configmaps
from tests.fakes.kubeadm_site import KubeadmSite
from tests.fakes.typed import read, type_init
from tests.fakes.world import World

NODE = NodeSettings("worker-1", "192.0.2.1", "worker")
PORTS = {
    "{}": (("udp", 8472), ("tcp", 10256)),
    "{encryption: wireguard}": (("udp", 8472), ("tcp", 10256)),
    "{podNetwork: none}": (("tcp", 10256),),
    "{podNetwork: none, kubeProxy: false}": (),
    "{podNetwork: none, kubeProxy: false, restrictVxlan: true}": (("udp", 8472),),
}


@pytest.mark.parametrize("networking", PORTS)
def test_only_the_ports_of_installed_components_are_restricted(networking: str) -> None:
    assert restricted_ports.ports(read(f"networking: {networking}").spec, NODE) == PORTS[networking]


def test_only_a_new_cluster_restricts_the_vxlan_port_of_the_users_network_unasked() -> None:
    requested = read("networking: {podNetwork: none}").spec
    earlier = read("networking: {podNetwork: none, restrictPorts: true, restrictMetrics: true}").spec
    assert ("udp", 8472) in restricted_ports.ports(new_cluster.with_defaults(requested), NODE)
    assert ("udp", 8472) not in restricted_ports.ports(existing_cluster.merge(earlier, requested), NODE)


def test_flannels_vxlan_port_cannot_be_left_open_alone() -> None:
    with pytest.raises(ConfigProblems, match="1 problem") as caught:
        read("networking: {restrictVxlan: false}")
    assert "trustedRanges" in str(caught.value.problems[0].fix)


def test_a_cloud_load_balancer_can_probe_kube_proxy() -> None:
    node = dataclasses.replace(NODE, kubelet_arguments=(("cloud-provider", "external"),))
    assert restricted_ports.ports(ClusterSpec(), node) == (("udp", 8472),)


def test_the_script_recognises_the_exporter_of_the_addon() -> None:
    documents = render.read("addons/victoria-metrics/objects.yaml.j2").split("\n---\n")
    (exporter,) = (text for text in documents if "hostNetwork: true" in text)
    meta = render.load(exporter.partition("\nspec:")[0])["metadata"]
    log = f"/var/log/containers/{meta['name']}-abcde_{meta['namespace']}_container-1.log"
    assert fnmatch.fnmatch(log, restricted_ports.EXPORTER_LOGS)
    assert restricted_ports.EXPORTER_LABELS.split(",")[1].replace("=", ": ") in exporter
    assert f"containerPort: {restricted_ports.EXPORTER_PORT}" in exporter


def test_a_cluster_without_the_setting_and_its_new_machines_do_not_change() -> None:
    for resolve in (existing_cluster.apply_changes, existing_cluster.joining_spec):
        spec = resolve(ClusterSpec(), ClusterSpec())
        assert restricted_ports.steps(spec, NODE) == restricted_ports.cluster_steps(spec, ()) == ()
        stored = configmaps.cluster_document(spec, "a:1")["networking"]
        assert "restrictPorts" not in stored


def test_the_fix_for_a_single_trusted_address_trusts_only_that_address() -> None:
    with pytest.raises(ConfigProblems) as raised:
        read("networking: {trustedRanges: [198.51.100.7]}")
    assert [problem.fix for problem in raised.value.problems] == ["write it as 198.51.100.7/32"]


@pytest.mark.sim
@pytest.mark.slow
@pytest.mark.parametrize("pod_network", ["flannel", "none"])
def test_the_default_is_repaired_and_can_be_turned_off_and_on(pod_network: str) -> None:
    world = World("cp-1")
    role = (rbac.API_VERSION, "ClusterRoleBinding", restricted_ports.ROLE)
    type_init(world, f"networking: {{podNetwork: {pod_network}}}")
    assert bool(world.api.get(*role)) == (pod_network == "none")
    world.host.nft.remove(TABLE)
    type_init(world, "")
    assert TABLE in world.host.nft
    for text in ("networking: {restrictPorts: false}", ""):
        type_init(world, text)
        assert TABLE not in world.host.nft and not world.api.get(*role)
        assert not [path for path in (*world.host.files, *world.host.dirs) if "-ports" in path]
    type_init(world, "networking: {restrictPorts: true}")
    assert TABLE in world.host.nft


@pytest.mark.sim
@pytest.mark.slow
@pytest.mark.parametrize("is_requested", [False, True])
def test_an_adoption_restricts_ports_only_on_request_and_its_rollback_opens_them(is_requested: bool) -> None:
    site = KubeadmSite()
    site.adopt({"networking": {"restrictPorts": True}} if is_requested else {})
    assert {TABLE in host.nft for host in site.hosts.values()} == {is_requested}
    site.undo()
    assert not any(TABLE in host.nft for host in site.hosts.values())
