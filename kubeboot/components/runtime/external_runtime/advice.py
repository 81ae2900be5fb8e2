"""Hints for fixing a user-managed container runtime, which kubeboot does not change."""

from __future__ import annotations

import dataclasses

from kubeboot.base.quoting import arg
from kubeboot.config import containerd, cri


@dataclasses.dataclass(frozen=True)
class Advice:
    """The fixes for one runtime. `sandbox_image` has the placeholder {image}."""

    cgroup_driver: str = "configure the runtime to use the systemd cgroup driver, and restart it"
    sandbox_image: str = "configure {image} as the runtime's sandbox image, and restart it"


CRI_DOCKERD_FLAG = (
    "add {flag} to ExecStart with `systemctl edit --full cri-docker.service`, then: "
    "systemctl restart cri-docker.service"
)
_BY_NAME = {
    "docker": Advice(
        'set "exec-opts": ["native.cgroupdriver=systemd"] in /etc/docker/daemon.json, then: '
        "systemctl restart docker.service cri-docker.service (this stops Docker's containers)",
        CRI_DOCKERD_FLAG.format(flag="--pod-infra-container-image={image}"),
    ),
    "cri-o": Advice(
        'set cgroup_manager = "systemd" in /etc/crio/crio.conf.d, then: systemctl restart crio',
        'set pause_image = "{image}" in /etc/crio/crio.conf.d, then: systemctl restart crio',
    ),
    "containerd": Advice(
        "set SystemdCgroup = true for runc in that containerd's config.toml, and restart it"
    ),
}
_START = {
    cri.DOCKER_ENDPOINT: "start Docker and cri-dockerd: systemctl start docker.service cri-docker.service",
    cri.CRIO_ENDPOINT: "start CRI-O: systemctl start crio.service",
}


def for_runtime(name: str) -> Advice:
    """Return the fixes for a runtime, by the name that it reports."""
    return _BY_NAME.get(name, Advice())


def start_hint(endpoint: str) -> str:
    """Return the fix for a runtime that does not respond."""
    if endpoint.endswith("/docker.sock"):
        return f"Docker's own socket has no CRI: install cri-dockerd, and use {cri.DOCKER_ENDPOINT}"
    return _START.get(endpoint, "start the runtime; `ss -lxp` shows the socket on which it listens")


def pull_command(endpoint: str) -> str:
    """Return the command that pulls an image. Without an endpoint, it uses kubeboot's containerd."""
    commands = {"": f"{containerd.CTR} images pull", cri.DOCKER_ENDPOINT: "docker pull"}
    return commands.get(endpoint, f"crictl --runtime-endpoint {arg(endpoint)} pull")


def describe_problem(endpoint: str, problem: str) -> str:
    """Return the message for a runtime that does not respond."""
    return f"the container runtime at {endpoint} is not usable: {problem}"
