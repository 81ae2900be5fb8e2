"""`networking.restrictPorts`: which clusters and ports it applies to, and how it is turned on and off."""

from __future__ import annotations

import dataclasses
import fnmatch
import re

import pytest

from kubeboot.base import templating, yaml_text
from kubeboot.components.network import restricted_ports
from kubeboot.components.network.restricted_ports import TABLE
from kubeboot.config import existing_cluster, new_cluster
from kubeboot.config.node import NodeSettings
from kubeboot.config.problems import ConfigProblems
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.objects import configmaps
from kubeboot.kube.objects.cluster import parse_spec
from tests.fakes.datacentre import earlier
from tests.fakes.datacentre.clusters import Cluster, by_kubeadm
from tests.fakes.kubeadm_site import KubeadmSite
from tests.fakes.typed import read, type_init
from tests.fakes.world import World
from tests.variants import long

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
    older = read("networking: {podNetwork: none, restrictPorts: true, restrictMetrics: true}").spec
    assert ("udp", 8472) in restricted_ports.ports(new_cluster.with_defaults(requested), NODE)
    assert ("udp", 8472) not in restricted_ports.ports(existing_cluster.merge(older, requested), NODE)


def test_flannels_vxlan_port_cannot_be_left_open_alone() -> None:
    with pytest.raises(ConfigProblems, match="1 problem") as caught:
        read("networking: {podNetwork: flannel, restrictVxlan: false}")
    assert "trustedRanges" in str(caught.value.problems[0].fix)


def test_a_cloud_load_balancer_can_probe_kube_proxy() -> None:
    node = dataclasses.replace(NODE, kubelet_arguments=(("cloud-provider", "external"),))
    assert restricted_ports.ports(ClusterSpec(), node) == (("udp", 8472),)


def test_the_script_recognises_the_exporter_of_the_addon() -> None:
    documents = templating.read("addons/victoria-metrics/objects.yaml.j2").split("\n---\n")
    (exporter,) = (text for text in documents if "hostNetwork: true" in text)
    meta = yaml_text.load(exporter.partition("\nspec:")[0])["metadata"]
    log = f"/var/log/containers/{meta['name']}-abcde_{meta['namespace']}_container-1.log"
    assert fnmatch.fnmatch(log, restricted_ports.EXPORTER_LOGS)
    assert restricted_ports.EXPORTER_LABELS.split(",")[1].replace("=", ": ") in exporter
    assert f"containerPort: {restricted_ports.EXPORTER_PORT}" in exporter


@pytest.mark.parametrize("network", ["flannel", "cilium", "none"])
@pytest.mark.parametrize("vxlan", [None, True, False])
@pytest.mark.parametrize("ports", [None, True, False])
def test_vxlan_is_closed_or_chosen_or_needs_a_decision(
    network: str, vxlan: bool | None, ports: bool | None
) -> None:
    fields = {"podNetwork": network, "restrictVxlan": vxlan, "restrictPorts": ports}
    stored = configmaps.cluster_document(existing_cluster.from_data({"networking": fields}), "a:1")
    spec = existing_cluster.apply_changes(parse_spec(yaml_text.dump(stored), "test"), ClusterSpec())
    script = b"".join(getattr(step, "data", b"") for step in restricted_ports.steps(spec, NODE))
    is_own = network != "none"
    assert (b"udp_ports { 8472 }" in script) == (ports is not False and (is_own or vxlan is True))
    assert bool(re.search(rb"tcp_ports \{ \d|check_exporter \|\|", script)) == (ports is True)
    assert restricted_ports.shows_setting(script) == (ports is True)
    asks = restricted_ports.DecideVxlan in map(type, restricted_ports.cluster_steps(spec, ()))
    assert asks == (not is_own and vxlan is None and ports is not False)


def closed_ports(cluster: Cluster) -> set[tuple[str, ...]]:
    """Return each distinct list of the ports that the Nodes close."""
    nodes = (cluster[name] for name in cluster.names)
    scripts = (node.content(restricted_ports.SCRIPT) if TABLE in node.nft else b"" for node in nodes)
    return {tuple(re.findall(r"_ports \{ (\d+)", script.decode())) for script in scripts}


@pytest.mark.sim
@pytest.mark.slow
def test_up_closes_only_flannels_vxlan_in_a_cluster_without_the_setting() -> None:
    cluster = earlier.revived(earlier.V0_1)
    cluster.run_on("workstation", "up --config cluster.yaml").require_success()
    assert closed_ports(cluster) == {("8472",)}


@pytest.mark.sim
@pytest.mark.slow
def test_up_fails_last_until_the_vxlan_port_of_an_adopted_network_is_decided() -> None:
    cluster = by_kubeadm("cp-1")
    cluster.run("adopt --yes", {"networking": {"podNetwork": "none"}}).require_success()
    undecided = cluster.run("up")
    assert (undecided.code, undecided.last["reason"]) == (1, "KB_DECISION")
    assert "restrictVxlan" in undecided.last["message"] and closed_ports(cluster) == {()}
    for is_closed, expected in ((True, ("8472",)), (False, ())):
        cluster.run("up", {"networking": {"restrictVxlan": is_closed}}).require_success()
        assert closed_ports(cluster) == {expected}
    cluster.run("plan").require_success()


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
@pytest.mark.parametrize("is_requested", [False, long(True)])
def test_an_adoption_restricts_tcp_ports_only_on_request_and_its_rollback_opens_all(
    is_requested: bool,
) -> None:
    site = KubeadmSite()
    site.adopt({"networking": {"restrictPorts": True}} if is_requested else {})
    for host in site.hosts.values():
        assert TABLE in host.nft
        assert (b"{ 10256 }" in host.files[restricted_ports.SCRIPT].data) == is_requested
    site.undo()
    assert not any(TABLE in host.nft for host in site.hosts.values())
