"""An operator uses container runtimes that kubeboot does not manage.

The first cluster has Docker on the control plane and on one worker, and gets its images from a bundle. It is
restored and removed. The second has two control planes that pull their images through the CRI: one
with containerd at a custom socket, and one with Docker.
"""

from __future__ import annotations

import pytest
from lablib import lock

from tests.e2e.sites.stand_ins import StandIns
from tests.e2e.support import runtimes
from tests.e2e.support.debian_packages import RELEASE
from tests.e2e.support.harness import Lab, Machine, await_health, members
from tests.e2e.support.kube import apply
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.restoring import restore_scheduled_snapshot
from tests.e2e.support.runtimes import assert_pods_talk
from tests.e2e.support.workstation import kubeboot

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(workers=2, debian=(RELEASE,)),
]

SOCKET = "/run/own/cri.sock"
MAIN_PID = ("systemctl", "show", "--property=MainPID", "containerd")


def test_preflight_reports_what_docker_needs(lab: Lab, cp: Machine) -> None:
    def findings(socket: str) -> str:
        done = cp.run("kubeboot", "preflight", "--cri-socket", socket, check=False)
        return done.out + done.err

    assert "the socket does not exist" in findings(runtimes.DOCKER)
    for machine in (cp, lab["worker-1"]):
        runtimes.install_docker(machine)
    assert "install cri-dockerd" in findings("/run/docker.sock")
    said = findings(runtimes.DOCKER)
    assert "--pod-infra-container-image=registry.k8s.io/pause:3.10.2" in said
    uses_cgroupfs = "cgroupfs" in cp.run("docker", "info", "--format={{.CgroupDriver}}").out
    assert ("native.cgroupdriver=systemd" in said) == uses_cgroupfs
    for machine in (cp, lab["worker-1"]):
        runtimes.configure_docker(machine)
        assert "-P FORWARD DROP" in machine.run("iptables", "-S", "FORWARD").out
    assert "docker" not in findings(runtimes.DOCKER).lower()


def test_init_join_and_up_create_one_cluster(lab: Lab, cp: Machine) -> None:
    cp.run("kubeboot", "init", "--cri-socket", runtimes.DOCKER)
    join = join_command(cp)
    lab["worker-1"].run(*join, "--cri-socket", runtimes.DOCKER)
    kubeboot(lab, "up")
    for machine in (cp, lab["worker-1"]):
        machine.run("test", "!", "-e", "/usr/local/bin/containerd")
    refused = lab["worker-2"].run(*join, "--cri-socket", runtimes.DOCKER, check=False)
    assert refused.code and "KB_RUNTIME" in refused.err


def test_pods_communicate_across_runtimes(lab: Lab, cp: Machine) -> None:
    apply(cp, runtimes.WEB)
    assert_pods_talk(cp)
    await_health(*lab.machines)
    kubeboot(lab, "plan")


def test_containers_survive_a_restart_of_the_kubelet(lab: Lab, cp: Machine) -> None:
    worker, running = lab["worker-1"], ("docker", "ps", "--quiet", "--filter=name=k8s_web")
    before = worker.run(*running).out
    worker.run("systemctl", "restart", "kubelet")
    assert_pods_talk(cp)
    assert before and worker.run(*running).out == before


def test_etcd_is_saved_by_the_timer_and_restored(cp: Machine) -> None:
    restore_scheduled_snapshot(cp)


def test_reset_and_down_leave_docker_and_its_container(lab: Lab, cp: Machine) -> None:
    lab["worker-1"].run("kubeboot", "reset", "--yes")
    kubeboot(lab, "down", "--yes")
    for machine in (cp, lab["worker-1"]):
        runtimes.assert_only_the_owners_container(machine)
        assert "KUBE" not in machine.run("iptables-save").out
        machine.run("test", "!", "-e", "/var/lib/kubeboot")


@pytest.fixture(scope="module")
def containerd_pid(lab: Lab, cp: Machine) -> str:
    """Start registries on worker-1 and containerd on worker-2, and remove Docker's images from cp-1."""
    sites = StandIns.start(lab, lab["worker-1"], lock.load())
    for machine in (cp, lab["worker-2"]):
        sites.connect(machine)
    cp.run("systemctl", "restart", "docker.service", "cri-docker.service")  # to trust the registries' CA
    cp.run("docker", "start", "canary")
    cp.run("docker", "image", "prune", "--all", "--force")
    runtimes.install_containerd(lab["worker-2"], SOCKET)
    return lab["worker-2"].run(*MAIN_PID).out


@pytest.mark.usefixtures("containerd_pid")
def test_init_and_a_restore_need_only_the_socket(lab: Lab) -> None:
    first = lab["worker-2"]
    first.run("kubeboot", "init", "--cri-socket", SOCKET)
    assert "nothing changed" in first.run("kubeboot", "init").err
    restore_scheduled_snapshot(first)


def test_a_control_plane_with_docker_pulls_its_images_and_joins(lab: Lab, cp: Machine) -> None:
    first = lab["worker-2"]
    key = first.run("kubeboot", "certs", "upload").out.strip()
    cp.run(*join_command(first), "--control-plane", "--certificate-key", key, "--cri-socket", runtimes.DOCKER)
    assert members(cp) == {"worker-2": True, "cp-1": True}
    assert "sha256:" in cp.run("docker", "images", "--digests", "haproxy").out, "it was not pulled"
    await_health(first, cp)


def test_a_reset_leaves_both_runtimes_running(lab: Lab, cp: Machine, containerd_pid: str) -> None:
    first = lab["worker-2"]
    for machine in (cp, first):
        machine.run("kubeboot", "reset", "--yes")
    runtimes.assert_only_the_owners_container(cp)
    assert first.run("ctr", "--address", SOCKET, "-n", "k8s.io", "containers", "ls", "-q").out == ""
    assert first.run(*MAIN_PID).out == containerd_pid
