"""All pods still start after kubelet image garbage collection, with no registry to pull from."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from kubeboot.config.security import SYSTEM_NAMESPACES
from kubeboot.kube.clients.api import Object
from kubeboot.steps import waits
from tests.e2e.support import image_archive
from tests.e2e.support.harness import Lab, Machine, await_health, eventually
from tests.e2e.support.kube import kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.test_addons import USES, free_addresses

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=1, workers=2, addons=True),
]

UNUSED = "registry.example.org/unused:1"
EAGER = """\
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
imageGCHighThresholdPercent: 2
imageGCLowThresholdPercent: 1
imageMinimumGCAge: 1s
"""
COLLECTED = 400.0
"""Seconds to wait. The kubelet collects images every five minutes."""


def test_all_pods_start_again_after_image_garbage_collection(lab: Lab, tmp_path: Path) -> None:
    cp = lab["cp-1"]
    cp.run("kubeboot", "init")
    join = join_command(cp)
    for name in ("worker-1", "worker-2"):
        lab[name].run(*join)
    for name in USES:
        options = ("--set", f"addresses=[{free_addresses(cp)}]") if name == "metallb" else ()
        cp.run("kubeboot", "addon", "enable", name, *options)
    unused = image_archive.write(UNUSED, Path(__file__), tmp_path)
    for machine in lab.machines:
        machine.run("ctr", "-n", "k8s.io", "images", "import", "-", stdin=unused)
        collect(machine)
    for machine in lab.machines:
        eventually("a collection", COLLECTED, lambda machine=machine: UNUSED not in images(machine))
    assert {pod["metadata"]["namespace"] for pod in pods(cp)} > {*SYSTEM_NAMESPACES}
    replaced: dict[str, list[str]] = {}
    for pod in pods(cp):
        meta = pod["metadata"]
        if meta["ownerReferences"][0]["kind"] != "Node":
            replaced.setdefault(meta["namespace"], []).append(meta["name"])
    for namespace, names in replaced.items():
        kubectl(cp, "-n", namespace, "delete", "pod", *names, "--wait=false")
    eventually("pods that run", 300, lambda: all(map(waits.is_ready, pods(cp))))
    await_health(cp)


def collect(machine: Machine) -> None:
    """Configure the kubelet to remove every image that no pod uses."""
    machine.run("tee", "/var/lib/kubelet/config.yaml.d/99-eager.conf", stdin=EAGER.encode())
    machine.run("systemctl", "restart", "kubelet")


def images(machine: Machine) -> str:
    return machine.run("ctr", "-n", "k8s.io", "images", "list", "-q").out


def pods(cp: Machine) -> list[Object]:
    return list(json.loads(kubectl(cp, "get", "pods", "-A", "-o", "json"))["items"])
