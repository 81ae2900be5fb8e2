"""Container runtimes on the lab's machines, installed as an administrator would install them."""

from __future__ import annotations

import json
import subprocess
import tempfile
from pathlib import Path

from lablib import build

from kubeboot.artifacts import docker_archive
from kubeboot.artifacts.bundle import Bundle
from tests.e2e.support import component_programs, debian_packages, kubeadm_cluster
from tests.e2e.support.harness import Machine, eventually
from tests.e2e.support.kube import KUBECTL, items, kubectl

DOCKER = "unix:///var/run/cri-dockerd.sock"
PACKAGES = ("containerd", "runc", "docker.io", "tini")
WEB = """\
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: web}}}
      containers: [{name: web, image: "httpd:2.4-alpine"}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
"""
_IMPORT_IMAGE = "tar -ch /bin/sleep $(ldd /bin/sleep | grep -o '/[^ ]*') | docker import - sleep"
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
    install_docker_engine(machine)
    machine.run("systemctl", "enable", "--now", "cri-docker.socket")


def install_docker_engine(machine: Machine) -> None:
    """Install and start Debian's Docker with its default firewall rules."""
    machine.put("/etc/docker/daemon.json", json.dumps(_DAEMON).encode())
    copy_packages(machine)
    machine.run("sysctl", "net.ipv4.ip_forward=0")  # as on a new machine, where Docker sets the policy DROP
    install_packages(machine, *PACKAGES)
    machine.run("systemctl", "enable", "--now", "docker.service")


def configure_docker(machine: Machine) -> None:
    """Apply the fixes that the preflight checks suggest, and start a user's container."""
    settings = {**_DAEMON, "exec-opts": ["native.cgroupdriver=systemd"]}
    machine.put("/etc/docker/daemon.json", json.dumps(settings).encode())
    flag = "s|^ExecStart=.*|& --pod-infra-container-image=registry.k8s.io/pause:3.10.2|"
    machine.run("sed", "-i", flag, "/etc/systemd/system/cri-docker.service")
    machine.run("systemctl", "daemon-reload")
    machine.run("systemctl", "restart", "docker.service", "cri-docker.service")
    start_owners_container(machine)


def use_docker_for_kubeadm(machine: Machine, version: str) -> None:
    """Replace the runtime of a machine that is prepared for `kubeadm init`, and load the images."""
    machine.run("systemctl", "stop", "containerd")
    machine.run("sh", "-c", f"rm -r {kubeadm_cluster.CONTAINERD} /var/lib/containerd/*")
    install_docker(machine)
    configure_docker(machine)
    bundle = Bundle(build.bundle_path(), version)
    for image in bundle.catalog().images:
        archive = docker_archive.from_layout(bundle.image(image), image.name)
        machine.run("docker", "load", stdin=b"".join(archive))
    machine.run("sed", "-i", f"s|^nodeRegistration:|&\\n  criSocket: {DOCKER}|", kubeadm_cluster.CONFIG)


def start_owners_container(machine: Machine) -> None:
    machine.run("sh", "-c", _IMPORT_IMAGE)
    machine.run("docker", "run", "--detach", "--name", "canary", "sleep", "/bin/sleep", "infinity")


def assert_only_the_owners_container(machine: Machine) -> None:
    """Assert that only the user's container exists. It has no restart policy, so it has never stopped."""
    assert machine.run("docker", "ps", "--all", "--format={{.Names}} {{.State}}").out == "canary running\n"
    machine.run("docker", "exec", "canary", "/bin/sleep", "0")
    machine.run("docker", "run", "--rm", "sleep", "/bin/sleep", "0")


def copy_packages(machine: Machine) -> None:
    """Put Debian's packages of Docker and its dependencies in /srv."""
    with tempfile.TemporaryDirectory() as directory:
        debian_packages.download(Path(directory), *PACKAGES)
        for package in Path(directory).glob("*.deb"):
            machine.put(f"/srv/{package.name.partition('_')[0]}.deb", package.read_bytes())


def install_packages(machine: Machine, *names: str) -> None:
    machine.run("dpkg", "-i", "--force-confold", "--force-depends", *(f"/srv/{name}.deb" for name in names))


def install_containerd(machine: Machine, socket: str) -> None:
    """Start Debian's containerd at this socket."""
    files = ("tar", "-c", "-C", kubeadm_cluster.debian_files("containerd"), *kubeadm_cluster.RUNTIME_FILES)
    machine.run("tar", "-x", "-C", "/", stdin=subprocess.check_output(files))
    config = kubeadm_cluster.RUNTIME_CONFIG % kubeadm_cluster.read_catalog().image("pause").name
    machine.put(kubeadm_cluster.CONTAINERD, f'{config}[grpc]\naddress = "{socket}"\n'.encode())
    machine.run("sed", "-i", "/^OOMScoreAdjust/d", "/usr/lib/systemd/system/containerd.service")
    machine.run("systemctl", "enable", "--now", "containerd")


def assert_pods_talk(cp: Machine) -> None:
    """Assert that a pod on Docker and one on containerd reach each other, and serve `exec` and `logs`."""
    kubectl(cp, "rollout", "status", "deployment/web", "--timeout=180s")
    pods = items(cp, "pods", "-l", "app=web")
    ids = {pod["spec"]["nodeName"]: pod["status"]["containerStatuses"][0]["containerID"] for pod in pods}
    assert ids["worker-1"].startswith("docker://") and ids["worker-2"].startswith("containerd://")
    for pod, other in zip(pods, reversed(pods), strict=True):
        name = pod["metadata"]["name"]
        fetch = f"wget -qO- {other['status']['podIP']} && wget -qO- web"
        argv = ("timeout", "20", *KUBECTL, "exec", name, "--", "sh", "-c", fetch)
        eventually(f"requests from {name}", 60, lambda argv=argv: cp.run(*argv, check=False).code == 0)
        cp.run(*KUBECTL, "logs", name)
