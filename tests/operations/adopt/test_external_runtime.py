"""An adopted machine keeps the container runtime that its kubelet uses."""

from __future__ import annotations

import pytest

from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.network.docker_forwarding import UNIT as FORWARDING_UNIT
from kubeboot.config import containerd, cri
from kubeboot.host.model import RuntimeStatus
from tests.fakes.kubeadm_site import KubeadmSite

pytestmark = pytest.mark.sim


@pytest.mark.slow
def test_a_worker_keeps_docker_while_the_control_plane_keeps_containerd() -> None:
    site = KubeadmSite()
    worker = site.hosts["w-1"]
    worker.runtimes[cri.DOCKER_ENDPOINT] = RuntimeStatus("docker", "28.0", "systemd")
    with site.editing_file("w-1", kubelet_service.CONFIG) as config:
        config["containerRuntimeEndpoint"] = "unix:///var/run/cri-dockerd.sock"
    site.adopt()
    assert (worker.cri_socket(), site.hosts["cp-1"].cri_socket()) == (cri.DOCKER_ENDPOINT, "")
    assert cri.DOCKER_ENDPOINT.encode() in worker.files[kubelet_service.NODE_CONFIG].data
    assert kubelet_service.ADOPTED_CONFIG not in worker.files
    assert containerd.KEPT not in worker.files and containerd.KEPT in site.hosts["cp-1"].files
    assert worker.unit(FORWARDING_UNIT).active == "active"
    site.undo()
    assert worker.unit(FORWARDING_UNIT).active == "inactive", "stopping it removes its packet rules"
