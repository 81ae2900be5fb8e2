"""The settings that let popular software run in a new cluster, and that no other cluster gets unasked."""

from __future__ import annotations

import re
from typing import Any
from unittest import mock

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from kubeboot.cluster.setup import existing_settings
from kubeboot.components.cluster import cluster_description
from kubeboot.components.network import restricted_ports
from kubeboot.config import new_cluster, security
from kubeboot.config.node import NodeSettings, Role
from kubeboot.config.spec import ClusterSpec
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre
from tests.fakes.datacentre.clusters import DEDICATED, NEW, OLD, SINGLE, SMALL, Cluster, by_kubeadm, created
from tests.fakes.datacentre.copies import built_once
from tests.fakes.typed import read
from tests.variants import long

SETTINGS = {
    "compatibility": True,
    "networking": {"restrictMetrics": True},
    "certificates": {"serviceAccountAlgorithm": "RSA-2048"},
}
EVERYTHING = {"extended tokens", "discovery", "open files", "RSA", "restricted metrics"}
DISCOVERY = {"/.well-known/openid-configuration", "/openid/v1/jwks"}


def simulated(test: Any) -> Any:
    return pytest.mark.sim(pytest.mark.slow(test))


def behaviour(cluster: Cluster, plane: str = "cp-1", node: str = "w-1") -> set[str]:
    """Return the parts of EVERYTHING that the machines show."""
    server = cluster[plane].programs["kube-apiserver"]
    key = serialization.load_pem_private_key(server.file("service-account-signing-key-file"), None)
    assert isinstance(key, rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey)
    limit = re.search(rb"LimitNOFILE=(\d+)", cluster[node].content("/etc/systemd/system/containerd.service"))
    shown = {
        "extended tokens": server.flags.get("service-account-extend-token-expiration") != "false",
        "discovery": b"/openid/v1/jwks" in server.file("authentication-config"),
        "open files": limit and int(limit[1]) >= 65535,
        "RSA": isinstance(key, rsa.RSAPrivateKey),
        "restricted metrics": b"{ 10249 }" in cluster[node].content(restricted_ports.SCRIPT),
    }
    return {name for name, is_shown in shown.items() if is_shown}


def stored(cluster: Cluster) -> str:
    return str(cluster.store.get("configmaps", "kube-system/kubeboot-config")["data"])


@built_once
def _earlier() -> Cluster:
    """Return a cluster whose stored configuration lacks the settings, like one of kubeboot 1.2."""
    usual = new_cluster.with_defaults

    def without(*arguments: Any) -> ClusterSpec:
        spec = usual(*arguments)
        networking = spec.networking.model_copy(update={"restrict_metrics": None})
        unset = {"compatibility": None, "networking": networking, "certificates": arguments[0].certificates}
        return spec.model_copy(update=unset)

    cluster = Cluster(DataCentre(), SMALL)
    with mock.patch.object(new_cluster, "with_defaults", without):
        cluster.run("up", {"kubernetesVersion": OLD}).require_success()
    return cluster


@simulated
@pytest.mark.parametrize("machines", [SMALL, long(DEDICATED)])
def test_a_new_cluster_is_compatible_and_stays_so_after_a_rotation(machines: str) -> None:
    cluster = created(machines)
    assert behaviour(cluster) == EVERYTHING
    cluster.run("certs rotate-ca sa").require_success()
    assert behaviour(cluster) == EVERYTHING


@simulated
def test_the_hardened_profile_is_strict_about_tokens_and_anonymous_requests() -> None:
    cluster = created(SMALL)
    report = cluster.run("up --profile hardened").require_success()
    assert behaviour(cluster) == EVERYTHING - {"extended tokens", "discovery"}
    assert not report.stopped("containerd")
    cluster.run("up --profile default").require_success()
    assert behaviour(cluster) == EVERYTHING


@simulated
def test_an_existing_cluster_does_not_change() -> None:
    cluster = _earlier()
    assert not cluster.run("up").require_success().disruptions
    assert not cluster.run_on("cp-1", "init").require_success().disruptions
    cluster.only("cp-1 cp-2 w-1 w-2").run("up").require_success()
    assert behaviour(cluster) == behaviour(cluster, "cp-2", "w-2") == set()
    assert not re.search("(compatibility|restrictMetrics): true|serviceAccountAlgorithm", stored(cluster))


@simulated
@pytest.mark.parametrize("line", [long(f"upgrade apply {NEW}"), "certs rotate-ca sa"])
def test_maintenance_does_not_change_an_existing_cluster(line: str) -> None:
    cluster = _earlier()
    cluster.run(line).require_success()
    assert behaviour(cluster) == set()


@simulated
@pytest.mark.parametrize("is_new", [False, long(True)])
def test_a_restored_cluster_is_as_it_was(is_new: bool) -> None:
    cluster = created(SMALL) if is_new else _earlier()
    cluster.run(f"backup create prod.backup {PASSPHRASE}").require_success()
    for name in cluster.names:
        cluster[name].power_off()
    cluster.only("cp-2 w-2").run(f"restore prod.backup {PASSPHRASE}").require_success()
    assert behaviour(cluster, "cp-2", "w-2") == (EVERYTHING if is_new else set())


@simulated
def test_an_adopted_cluster_gets_none_of_the_settings() -> None:
    cluster = by_kubeadm(SINGLE)
    cluster.run("adopt").require_success()
    assert not re.search("(compatibility|restrictMetrics): true|serviceAccountAlgorithm", stored(cluster))


@simulated
def test_an_existing_cluster_opts_in_and_keeps_its_key_until_a_rotation() -> None:
    cluster = _earlier()
    cluster.run("up", SETTINGS).require_success()
    assert behaviour(cluster) == EVERYTHING - {"RSA"}
    cluster.run("certs rotate-ca sa").require_success()
    assert behaviour(cluster) == EVERYTHING


@simulated
@pytest.mark.parametrize("is_new", [False, True])
def test_the_settings_are_recognised_without_the_stored_configuration(is_new: bool) -> None:
    plane = (created(SMALL) if is_new else _earlier())["cp-1"]
    del plane.files[cluster_description.PATH]
    spec = existing_settings.read_local_spec(plane)
    assert spec and spec.profile == "default"
    assert spec.compatibility is spec.networking.restrict_metrics is is_new


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", "RSA-2048"),
        ("profile: hardened", "RSA-2048"),
        ("certificates: {validityDays: 90}", "RSA-2048"),
        ("certificates: {algorithm: ECDSA-P256}", "ECDSA-P256"),
        ("certificates: {algorithm: RSA-4096}", "RSA-4096"),
        ("certificates: {algorithm: ECDSA-P384, serviceAccountAlgorithm: RSA-3072}", "RSA-3072"),
    ],
)
def test_a_chosen_algorithm_also_applies_to_the_signing_key(text: str, expected: str) -> None:
    assert new_cluster.with_defaults(read(text).spec).certificates.signing_algorithm == expected


@pytest.mark.parametrize("profile", ["default", "hardened"])
@pytest.mark.parametrize("setting", ["true", "false"])
def test_only_the_compatible_default_profile_is_lenient(profile: str, setting: str) -> None:
    spec = new_cluster.with_defaults(read(f"profile: {profile}\ncompatibility: {setting}").spec)
    is_lenient = (profile, setting) == ("default", "true")
    paths = {each["path"] for each in security.authentication_config(spec)["anonymous"]["conditions"]}
    assert paths & DISCOVERY == (DISCOVERY if is_lenient else set())
    assert (
        ("service-account-extend-token-expiration", "false") in security.api_server_flags(spec)
    ) != is_lenient


@pytest.mark.parametrize(
    ("text", "role", "expected"),
    [
        ("", "control_plane", {2381, 10249}),
        ("", "worker", {10249}),
        ("networking: {podNetwork: none, kubeProxy: false}", "control_plane", {2381}),
        ("etcd: {external: {endpoints: ['https://192.0.2.9:2379']}}", "control_plane", {10249}),
        ("networking: {restrictMetrics: false}", "control_plane", set()),
    ],
)
def test_the_metrics_ports_are_restricted_where_their_programs_run(
    text: str, role: Role, expected: set[int]
) -> None:
    spec = new_cluster.with_defaults(read(text).spec)
    ports = restricted_ports.ports(spec, NodeSettings("a", "192.0.2.11", role))
    assert {port for _, port in ports} - {8472, 10256} == expected
