"""Check that all pods still start after the kubelet's image garbage collection, without a registry."""

from __future__ import annotations

from pathlib import Path

from kubeboot.config.security import SYSTEM_NAMESPACES
from kubeboot.kube.objects import object_status
from tests.e2e.support import image_archive
from tests.e2e.support.harness import Lab, await_health, eventually
from tests.e2e.support.kube import items, kubectl

_UNUSED = "registry.example.org/unused:1"
_IMAGES = ("ctr", "-n", "k8s.io", "images")
_EAGER = b"""\
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
imageGCHighThresholdPercent: 2
imageGCLowThresholdPercent: 1
imageMinimumGCAge: 1s
"""


def start(lab: Lab, directory: Path) -> None:
    """Make each kubelet remove the images that no pod uses. It does so every five minutes."""
    unused = image_archive.write(_UNUSED, Path(__file__), directory)
    for machine in lab.machines:
        machine.run(*_IMAGES, "import", "-", stdin=unused)
        machine.put("/var/lib/kubelet/config.yaml.d/99-eager.conf", _EAGER)
        machine.run("systemctl", "restart", "kubelet")


def check_pods_start_again(lab: Lab) -> None:
    """Wait for a collection on each machine, and then replace all pods except the static ones."""
    cp = lab["cp-1"]
    for machine in lab.machines:
        eventually("a collection", 400, lambda m=machine: _UNUSED not in m.run(*_IMAGES, "list").out, every=3)
    pods = [pod["metadata"] for pod in items(cp, "pods", "-A")]
    assert {pod["namespace"] for pod in pods} > {*SYSTEM_NAMESPACES}
    for pod in pods:
        if "kubernetes.io/config.mirror" not in pod.get("annotations", ()):
            kubectl(cp, "-n", pod["namespace"], "delete", "pod", pod["name"], "--wait=false")
    eventually("ready pods", 300, lambda: all(map(object_status.is_ready, items(cp, "pods", "-A"))), every=3)
    await_health(cp)
