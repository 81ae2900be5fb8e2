"""An operator installs or removes Docker and containerd after kubeboot, and then removes the cluster."""

from __future__ import annotations

import pytest

from tests.e2e.support import runtimes
from tests.e2e.support.debian_packages import RELEASE
from tests.e2e.support.harness import Lab, Machine, await_health
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(debian=(RELEASE,))]

NESTED_DOCKER = b'{"storage-driver": "vfs", "iptables": false, "bip": "172.29.0.1/24"}'
PODMAN = "/etc/cni/net.d/87-podman.conflist"


def test_a_later_containerd_package_takes_over(cp: Machine) -> None:
    cp.run("kubeboot", "init", "--single")
    runtimes.copy_packages(cp)
    runtimes.install_packages(cp, "containerd", "runc")
    done = cp.run("kubeboot", "reset", "--yes")
    assert "the package containerd" in done.out + done.err
    assert "config.toml" not in cp.run("dpkg", "--verify", "containerd").out
    cp.run("/usr/bin/ctr", "version")
    cp.run("test", "!", "-e", "/usr/local/bin/containerd")


def test_a_purged_containerd_needs_no_undo(cp: Machine) -> None:
    cp.run("kubeboot", "init", "--single", "--ignore-preflight-errors=all")
    cp.run("dpkg", "--purge", "containerd")
    cp.run("kubeboot", "reset", "--yes")
    assert cp.run("find", "/etc", "-name", "containerd.service", "-o", "-name", "config.toml").out == ""


def test_a_later_docker_keeps_working_through_reset_up_and_down(lab: Lab, cp: Machine) -> None:
    cp.run("kubeboot", "init", "--single")
    cp.put("/etc/docker/daemon.json", NESTED_DOCKER)
    runtimes.install_packages(cp, *runtimes.PACKAGES)
    cp.run("systemctl", "start", "docker")
    runtimes.start_owners_container(cp)
    cp.run("docker", "exec", "canary", "/bin/sleep", "0")
    assert "Service-docker" in cp.run("kubeboot", "doctor", check=False).out
    for option in ("--dry-run", "--yes"):
        done = cp.run("kubeboot", "reset", option)
        assert "containerd is kept for Docker and the containerd namespace moby" in done.out + done.err
    cp.run("docker", "exec", "canary", "/bin/sleep", "0")
    assert cp.run("ctr", "-n", "k8s.io", "images", "ls", "-q").out == ""
    assert "k8s.io" not in cp.run("cat", "/proc/mounts").out

    kubeboot(lab, "up")
    await_health(cp)
    cp.put(PODMAN, b'{"name": "podman"}')
    assert PODMAN in kubeboot(lab, "down", "--yes").err.partition("left on cp-1 for other software")[2]
    assert cp.run("find", "/etc/cni/net.d", "-mindepth", "1").out.split() == [PODMAN]
    cp.run("systemctl", "restart", "containerd")
    cp.run("docker", "exec", "canary", "/bin/sleep", "0")
    cp.run("docker", "run", "--rm", "sleep", "/bin/sleep", "0")
    assert cp.run("cat", "/proc/sys/net/ipv4/ip_forward").out == "1\n"
