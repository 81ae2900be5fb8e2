"""Adopt a kubeadm machine that uses Docker, and roll the adoption back."""

from __future__ import annotations

import pytest

from kubeboot.artifacts import docker_archive
from tests.e2e.support import kubeadm_cluster, runtimes
from tests.e2e.support.debian_packages import RELEASE
from tests.e2e.support.harness import Lab, Machine, await_health

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(debian=(RELEASE,))]

COREDNS = ("docker", "ps", "--quiet", "--filter=name=k8s_coredns")


def use_docker(machine: Machine) -> None:
    machine.run("systemctl", "stop", "containerd")
    machine.run("sh", "-c", f"rm -r {kubeadm_cluster.CONTAINERD} /var/lib/containerd/*")
    runtimes.install_docker(machine)
    runtimes.configure_docker(machine)
    for image in kubeadm_cluster.read_catalog().images:
        if image.component not in ("haproxy", "keepalived", "kube-network-policies"):
            archive = docker_archive.from_layout((kubeadm_cluster.read_image(image.component),), image.name)
            machine.run("docker", "load", stdin=b"".join(archive))
    socket = f"s|^nodeRegistration:|&\\n  criSocket: {runtimes.DOCKER}|"
    machine.run("sed", "-i", socket, kubeadm_cluster.CONFIG)


@pytest.fixture(scope="module", autouse=True)
def cluster(lab: Lab, cp: Machine) -> None:
    kubeadm_cluster.make(lab, before_init=lambda: use_docker(cp))


def test_the_machine_keeps_docker(cp: Machine) -> None:
    cp.run("kubeboot", "adopt")
    await_health(cp)
    assert cp.run(*COREDNS).out
    cp.run("test", "!", "-e", "/etc/containerd/kept-by-kubeboot", "-a", "!", "-e", "/usr/local/bin/ctr")


def test_undo_keeps_the_users_container_running(cp: Machine) -> None:
    cp.run("kubeboot", "adopt", "--undo")
    assert "KUBEBOOT" not in cp.run("iptables-save").out
    cp.run("docker", "exec", "canary", "/bin/sleep", "0")
