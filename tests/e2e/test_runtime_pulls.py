"""External runtimes pull images through the CRI: containerd at a custom socket, and Docker."""

from __future__ import annotations

import subprocess

import pytest
from lablib import lock

from tests.e2e.sites.stand_ins import StandIns
from tests.e2e.support import kubeadm_cluster, runtimes
from tests.e2e.support.debian_packages import RELEASE
from tests.e2e.support.harness import Lab, Machine, await_health, members
from tests.e2e.support.kube import kubectl

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=2, balancers=1, debian=(RELEASE,)),
]

SOCKET = "/run/own/cri.sock"
MAIN_PID = ("systemctl", "show", "--property=MainPID", "containerd")


@pytest.fixture(scope="module", autouse=True)
def containerd_pid(lab: Lab, cp: Machine) -> str:
    """Start the registries and the runtimes."""
    sites = StandIns.start(lab, lab["lb-1"], lock.load())
    for machine in (cp, lab["cp-2"]):
        sites.connect(machine)
    runtimes.install_docker(lab["cp-2"])
    runtimes.configure_docker(lab["cp-2"])
    files = ("tar", "-c", "-C", kubeadm_cluster.debian_files("containerd"), *kubeadm_cluster.RUNTIME_FILES)
    cp.run("tar", "-x", "-C", "/", stdin=subprocess.run(files, capture_output=True, check=True).stdout)
    config = kubeadm_cluster.RUNTIME_CONFIG % kubeadm_cluster.read_catalog().image("pause").name
    cp.put(kubeadm_cluster.CONTAINERD, f'{config}[grpc]\naddress = "{SOCKET}"\n'.encode())
    cp.run("sed", "-i", "/^OOMScoreAdjust/d", "/usr/lib/systemd/system/containerd.service")
    cp.run("systemctl", "enable", "--now", "containerd")
    return cp.run(*MAIN_PID).out


def test_init_and_a_restore_need_only_the_socket(cp: Machine) -> None:
    cp.run("kubeboot", "init", "--cri-socket", SOCKET)
    assert "nothing changed" in cp.run("kubeboot", "init").err
    cp.run("systemctl", "start", "kubeboot-etcd-snapshot.service")
    snapshot = max(cp.run("find", "/var/lib/etcd-snapshots", "-name", "etcd-0*.db").out.split())
    kubectl(cp, "create", "configmap", "later")
    cp.run("kubeboot", "etcd", "snapshot", "restore", snapshot, "--yes")
    assert "later" not in kubectl(cp, "get", "configmaps")


def test_a_control_plane_with_docker_joins(lab: Lab, cp: Machine) -> None:
    join = cp.run("kubeboot", "token", "create", "--print-join-command").out.split()
    key = cp.run("kubeboot", "certs", "upload").out.strip()
    lab["cp-2"].run(*join, "--control-plane", "--certificate-key", key, "--cri-socket", runtimes.DOCKER)
    assert members(cp) == {"cp-1": True, "cp-2": True}
    assert "sha256:" in lab["cp-2"].run("docker", "images", "--digests", "haproxy").out, "it was not pulled"
    await_health(cp, lab["cp-2"])


def test_a_reset_leaves_both_runtimes_running(lab: Lab, cp: Machine, containerd_pid: str) -> None:
    for machine in (lab["cp-2"], cp):
        machine.run("kubeboot", "reset", "--yes")
    runtimes.assert_only_the_owners_container(lab["cp-2"])
    assert cp.run("ctr", "--address", SOCKET, "-n", "k8s.io", "containers", "ls", "-q").out == ""
    assert cp.run(*MAIN_PID).out == containerd_pid
