"""A cluster on an emulated arm64 Debian 13 machine, created by kubeboot.pyz from cross-compiled binaries."""

from __future__ import annotations

import json

import pytest

from tests.e2e.support.harness import Machine
from tests.e2e.support.virtual import (
    PATIENCE,
    container,
    create,
    dns,
    eventually,
    init,
    inside,
    kubectl,
    pod,
    start,
)

pytestmark = [pytest.mark.vm, pytest.mark.machines(provider="qemu", arch="arm64")]

SERVICE = {
    "apiVersion": "v1",
    "kind": "Service",
    "metadata": {"name": "web"},
    "spec": {"selector": {"is": "web"}, "ports": [{"port": 80}]},
}


@pytest.fixture(scope="module")
def cluster(cp: Machine) -> Machine:
    init(cp)
    return cp


def test_kubeboot_is_the_file_that_users_download(cp: Machine) -> None:
    assert cp.run("uname", "-m").out.strip() == "aarch64"
    cp.run("kubeboot", "config", "print")
    assert cp.run("find", "/var/cache/kubeboot/pyz", "-name", "*-aarch64-linux-gnu.so").out


def test_init_creates_a_cluster_with_working_dns(cluster: Machine) -> None:
    assert dns(cluster) == "10.96.0.1"
    node = json.loads(kubectl(cluster, "get", "node", "cp-1", "-o", "json"))
    assert node["status"]["nodeInfo"]["architecture"] == "arm64"


def test_a_pod_reaches_a_service_by_its_name(cluster: Machine) -> None:
    create(cluster, SERVICE)
    start(cluster, pod("web", container("httpd")))
    fetch = "timeout 20 wget -qO- http://web"
    eventually("the page", PATIENCE, lambda: "It works" in inside(cluster, "web", fetch))


def test_every_pod_of_the_cluster_becomes_ready(cluster: Machine) -> None:
    ready = ("--for=condition=Ready", f"--timeout={PATIENCE:.0f}s")
    assert "kube-network-policies" in kubectl(cluster, "wait", "pods", "--all", "--all-namespaces", *ready)
