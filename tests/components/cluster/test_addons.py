"""The addon table: one row defines an addon's steps, its images and its name for --skip-phases."""

from __future__ import annotations

import pytest

from kubeboot.components.cluster import addons
from kubeboot.components.network import coredns
from kubeboot.components.runtime import containerd
from kubeboot.config import phases
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import View
from kubeboot.engine.values import Values
from kubeboot.steps import waits
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource

NODE = NodeSettings("cp-1", "192.0.2.11", "control_plane")
ADDON = addons.Addon(
    name="another",
    phase="another",
    image="coredns",
    template="coredns/objects.yaml.j2",
    values=coredns.values,
)


def test_a_workload_is_applied_after_the_dependencies_of_its_pods() -> None:
    steps = {s.id: s for s in addons.addon_steps(ADDON, ClusterSpec(), NODE, FakeSource().catalog())}
    assert {
        "another/configmap-coredns",
        "another/serviceaccount-coredns",
        "proxy/root-ca",
        "images/coredns",
        "cluster/namespace-kube-system",
    } <= steps["another/deployment-coredns"].requires
    assert "@cluster:another/deployment-coredns" in steps["another/ready"].requires


@pytest.mark.parametrize(("status", "last"), [("True", None), ("False", "it is not Ready")])
def test_a_deployment_s_pod_may_be_on_any_node(status: str, last: str | None) -> None:
    ready = addons.addon_steps(ADDON, ClusterSpec(), NODE, FakeSource().catalog())[-1]
    assert isinstance(ready, waits.Await)
    pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "one", "namespace": "kube-system", "labels": {"k8s-app": "kube-dns"}},
        "spec": {"nodeName": "worker-1"},
        "status": {"conditions": [{"type": "Ready", "status": status}]},
    }
    assert ready.condition.unmet_reason(View(FakeHost(), FakeApi(pod)), Values()) == last


def test_every_addon_s_image_is_on_every_node() -> None:
    assert set(addons.IMAGES) <= set(containerd.CONTROL_PLANE_IMAGES) & set(containerd.WORKER_IMAGES)


def test_every_addon_s_phase_can_be_skipped() -> None:
    assert phases.resolve((*addons.PHASES, "another"), ("another",)) == ({*addons.PHASES, "another"}, [])
    assert phases.resolve(["another"], addons.PHASES)[1]
