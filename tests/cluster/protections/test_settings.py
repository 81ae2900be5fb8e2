"""A restore names the settings that it weakens, and its commands apply the stricter ones again."""

from __future__ import annotations

import itertools
from typing import Any

import pytest

from kubeboot.cluster.protections import table
from kubeboot.components.network import backend_switch, restricted_ports, wireguard
from kubeboot.components.network.flannel_backends import BY_ENCRYPTION, LINKS
from kubeboot.config import existing_cluster
from kubeboot.config.derived import AUTHENTICATION_CONFIG
from kubeboot.kube.etcd import stored_objects
from kubeboot.steps.restarts import API_SERVER
from tests.cluster.protections.scene import RARE_WAYS, WAYS, Scene
from tests.fakes import settings
from tests.fakes.backups import any_destination
from tests.fakes.datacentre import pod_network
from tests.fakes.settings import VALUES
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
OTHER = {"none": "wireguard", "wireguard": "none"}
NO_PROTECTION = (
    "controlPlaneEndpoint", "single", "saveMemory", "tuneResources", "networking.mtu", "apiServer.certSANs",
    "networking.ciliumPorts", "pools",
    "etcd.serverCertSANs", "etcd.peerCertSANs", "etcd.defragmentation", "etcd.snapshots.enabled",
    "etcd.snapshots.schedule", "etcd.snapshots.keep", "etcd.snapshots.maxAgeDays", "etcd.snapshots.directory",
    "loadBalancer.virtualIP", "dns", "audit.log", "registryCredentialsFile", "addonTemplates",
    "apiServer.extraEnvs", "controllerManager.extraEnvs", "scheduler.extraEnvs", "etcd.extraEnvs",
)  # fmt: skip
NOT_STORED = (
    "node", "hosts", "hooks", "artifacts", "audit.policyFile", "admission.configFile", "patches.directory",
    "clusterID", "complete", "ssh",
)  # fmt: skip


def test_every_field_is_in_the_table_or_is_no_protection() -> None:
    fixed = (each.field for each in existing_cluster.FIXED)
    known = [f"{name}." for name in (*dict(table.PROTECTIONS), *NO_PROTECTION, *NOT_STORED, *fixed)]
    for field in (f"{name}." for name in settings.fields()):
        assert any(field.startswith(name) or name.startswith(field) for name in known), field
    assert all(f"{each.resource}/" in stored_objects.PROTECTIONS for each in table.OBJECTS)


def require_backend(scene: Scene, encryption: str) -> None:
    backend, nodes = BY_ENCRYPTION[encryption], [scene.centre[name] for name in scene.machines.split()]
    assert {pod_network.carrier(*pair) for pair in itertools.permutations(nodes, 2)} == {backend}
    for node in nodes:
        assert node.link_table.keys() & LINKS == {backend.ipv4.name}
        assert (wireguard.UNIT_FILE in node.files) == (encryption == "wireguard")
        assert not node.rule_table and backend_switch.NFT_TABLE not in node.nft


@pytest.mark.parametrize(
    ("saved", "way"),
    [
        ("none", "snapshot"),
        ("none", "backup"),
        ("wireguard", "snapshot"),
        long("wireguard", "backup"),
        *(long(saved, way) for saved in OTHER for way in RARE_WAYS),
    ],
)
def test_pods_reach_each_other_encrypted_after_a_restore_across_a_switch(way: str, saved: str) -> None:
    scene = Scene(networking={"encryption": saved}) if saved == "wireguard" else Scene()
    scene.save(way)
    scene.fleet(f"up --network-encryption {OTHER[saved]}")
    text = scene.restore().text
    assert ("networking.encryption" in scene.warnings) == (saved == "none")
    if way in ("backup", "no survivors"):
        require_backend(scene, saved)
        assert "keeps settings" not in text
    elif saved == "wireguard":
        scene.follow("pod-network")
    if saved == "none":
        assert scene.warnings["networking.encryption"][0]["certain"] == (way != "no survivors")
        scene.follow("networking.encryption")
    require_backend(scene, "wireguard")


@pytest.mark.long
@pytest.mark.parametrize(("saved", "wanted"), list(itertools.product(OTHER, OTHER)))
def test_up_repairs_the_network_whichever_backend_the_file_names(saved: str, wanted: str) -> None:
    scene = Scene(networking={"encryption": saved})
    scene.save("snapshot")
    scene.fleet(f"up --network-encryption {OTHER[saved]}")
    scene.restore()
    scene.fleet("up", networking={"encryption": wanted})
    require_backend(scene, wanted)


@pytest.mark.long
@pytest.mark.parametrize("way", ["snapshot", "backup"])
@pytest.mark.parametrize("saved", OTHER)
def test_a_restore_ends_an_unfinished_switch(way: str, saved: str) -> None:
    scene = Scene(networking={"encryption": saved})
    scene.save(way)
    scene.centre["w-1"].blocked_ports.add(BY_ENCRYPTION[OTHER[saved]].ipv4.port)
    config = scene.centre.config(scene.machines)
    assert scene.centre.run(f"up --network-encryption {OTHER[saved]} --config {config}").code
    scene.centre["w-1"].blocked_ports.clear()
    scene.restore()
    if way == "snapshot":
        scene.follow("pod-network")
    require_backend(scene, "wireguard" if way == "snapshot" else saved)


@pytest.mark.parametrize("way", [WAYS[0], long(WAYS[1]), *WAYS[2:]])
def test_the_machines_are_hardened_again(way: str) -> None:
    weak = ("oidc", "networking.restrictPorts", "networkPolicies.enforced")
    scene = Scene("cp-1 w-1", **settings.document({name: VALUES[name] for name in weak}))
    scene.save(way)
    scene.fleet("up --profile hardened --restrict-ports=true --network-policies=true", oidc=None)
    scene.restore()
    # If all losses are known, each command reinstates all of them.
    for name in (*weak, "profile") if way in ("backup", "no survivors") else ("profile",):
        scene.follow(name)
    plane = scene.centre["cp-1"]
    assert b"login.example.org" not in plane.content(AUTHENTICATION_CONFIG)
    assert b"DenyServiceExternalIPs" in plane.content(API_SERVER)
    assert restricted_ports.TABLE in plane.nft and restricted_ports.TABLE in scene.centre["w-1"].nft
    assert scene.store.get("daemonsets", "kube-system/kube-network-policies")


REMOVED = (
    "networking.trustedRanges", "networkPolicies.whenDown", "etcd.snapshots.command", "registries",
    "patches.inline", "featureGates", "apiServer.extraArgs", "kubeProxy", "containerd.httpProxy",
)  # fmt: skip
ADDED = ("admission.config", "audit.policy", "patches.inline", "etcd.extraArgs", "certificates.algorithm")
CHANGES = (
    *((name, VALUES[name], None) for name in REMOVED),
    *((name, None, VALUES[name]) for name in ADDED),
    ("kubelet.readOnlyPort", 10255, 0),
    ("networking.trustedRanges", ["198.51.100.0/24", "203.0.113.0/24"], ["203.0.113.0/24"]),
    ("oidc", VALUES["oidc"], [VALUES["oidc"][0] | {"requiredClaims": {"team": "ops"}}]),
    (
        "featureGates",
        {"LoggingAlphaOptions": True},
        {"LoggingAlphaOptions": None, "ContextualLogging": False},
    ),
)


@pytest.mark.long
@pytest.mark.parametrize(("name", "saved", "later"), CHANGES, ids=[each[0] for each in CHANGES])
def test_the_printed_settings_are_those_from_before_the_restore(name: str, saved: Any, later: Any) -> None:
    def stored() -> Any:
        return scene.store.get("configmaps", "kube-system/kubeboot-config")["data"]

    scene = Scene("cp-1 w-1")
    with any_destination():
        scene.fleet("up", **settings.document({name: saved}))
    scene.save("snapshot")
    scene.fleet("up", **settings.document({name: later}))
    expected = stored()
    scene.restore()
    (protection,) = scene.warnings
    assert stored() != expected
    scene.follow(protection)
    assert stored() == expected


@pytest.mark.long
@pytest.mark.parametrize("way", ["snapshot", "backup"])
def test_a_disabled_dashboard_is_disabled_again(way: str) -> None:
    scene = Scene("cp-1 w-1", addons={"headlamp": {}})
    scene.save(way)
    scene.local("addon disable headlamp")
    scene.restore()
    scene.follow("addons")
    assert not any("headlamp" in name for name in scene.store.tables["deployments"])
