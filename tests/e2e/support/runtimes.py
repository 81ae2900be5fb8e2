"""Container runtimes on the lab's machines, installed as an administrator would install them."""

from __future__ import annotations

import json
import subprocess
import tempfile
from pathlib import Path

from tests.e2e.support import component_programs
from tests.e2e.support.harness import Machine
from tests.e2e.test_shared_machine import IMPORT_IMAGE, PACKAGES

DOCKER = "unix:///var/run/cri-dockerd.sock"
_MODULE = "github.com/Mirantis/cri-dockerd"
_RUNC = b"""\
#!/bin/sh
# The lab's machines may not lower an OOM score, and Docker has no setting for that.
for argument; do
    [ "${previous-}" != --bundle ] ||
        sed -i 's/"oomScoreAdj":-[0-9]*/"oomScoreAdj":0/' "$argument/config.json"
    previous=$argument
done
exec /usr/sbin/runc "$@"
"""
_DAEMON = {"data-root": "/var/lib/containerd/docker", "bip": "172.29.0.1/24"}
"""The data root is on a volume, where overlayfs works."""


def install_docker(machine: Machine) -> None:
    """Install Debian's Docker, and cri-dockerd with its upstream units, both with default settings."""
    program = component_programs.build("cri-dockerd", **{"cri-dockerd": _MODULE}) / "cri-dockerd"
    for path, data in (("/usr/bin/cri-dockerd", program.read_bytes()), ("/usr/local/sbin/runc", _RUNC)):
        machine.put(path, data)
        machine.run("chmod", "755", path)
    for unit in (component_programs.module_files("cri-dockerd", _MODULE) / "packaging/systemd").iterdir():
        machine.put(f"/etc/systemd/system/{unit.name}", unit.read_bytes())
    machine.put("/etc/docker/daemon.json", json.dumps(_DAEMON).encode())
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run(("apt-get", "-qq", "download", *PACKAGES), cwd=directory, check=True)
        for package in Path(directory).glob("*.deb"):
            machine.put(f"/srv/{package.name}", package.read_bytes())
    machine.run("sysctl", "net.ipv4.ip_forward=0")  # as on a new machine, where Docker sets the policy DROP
    machine.run("sh", "-c", "dpkg --install --force-depends /srv/*.deb")
    machine.run("systemctl", "enable", "--now", "docker.service", "cri-docker.socket")


def configure_docker(machine: Machine) -> None:
    """Apply the fixes that the preflight checks suggest, and start a user's container."""
    settings = {**_DAEMON, "exec-opts": ["native.cgroupdriver=systemd"]}
    machine.put("/etc/docker/daemon.json", json.dumps(settings).encode())
    flag = "s|^ExecStart=.*|& --pod-infra-container-image=registry.k8s.io/pause:3.10.2|"
    machine.run("sed", "-i", flag, "/etc/systemd/system/cri-docker.service")
    machine.run("systemctl", "daemon-reload")
    machine.run("systemctl", "restart", "docker.service", "cri-docker.service")
    machine.run("sh", "-c", IMPORT_IMAGE)
    machine.run("docker", "run", "--detach", "--name", "canary", "sleep", "/bin/sleep", "infinity")


def assert_only_the_owners_container(machine: Machine) -> None:
    """Assert that only the user's container exists. It has no restart policy, so it has never stopped."""
    assert machine.run("docker", "ps", "--all", "--format={{.Names}} {{.State}}").out == "canary running\n"
    machine.run("docker", "exec", "canary", "/bin/sleep", "0")
    machine.run("docker", "run", "--rm", "sleep", "/bin/sleep", "0")
