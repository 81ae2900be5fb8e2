"""The checks before a Node returns to service."""

from __future__ import annotations

from unittest import mock

import pytest

from kubeboot.engine.step import View
from kubeboot.engine.values import Values
from kubeboot.host.model import Image, Process, Unit
from kubeboot.kube.clients.api import ApiError
from kubeboot.operations.os import container_check, os_update_steps
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.preflight.cluster import node, pod


@pytest.mark.parametrize(("running", "works"), [("earlier", False), ("abc123", True)])
def test_a_pod_status_from_before_the_reboot_does_not_count(running: str, works: bool) -> None:
    host, proxy = FakeHost("w-1"), pod("proxy", namespace="kube-system")
    proxy["metadata"]["ownerReferences"] = [{"kind": "DaemonSet", "name": "kube-proxy"}]
    proxy["status"]["containerStatuses"] = [{"containerID": "containerd://abc123"}]
    host.process_table[7] = Process(7, "kube-proxy", f"/kubepods.slice/cri-containerd-{running}.scope", ())
    host.systemd.units["kubelet.service"] = Unit("kubelet.service", active="active")
    reason = os_update_steps.NodeWorks("w-1").check_node(node("w-1"), View(host, FakeApi(proxy)))
    assert reason == (None if works else "kube-system/proxy is not Ready")


def test_a_test_pod_that_cannot_be_created_is_only_a_warning() -> None:
    host, api = FakeHost("w-1"), FakeApi(node("w-1"))
    view, start = View(host, api), container_check.StartPod(id="os/test-pod", title="Start", on="w-1")
    assert "could not check" in str(start.check(view, Values()))
    host.image_table["k8s.test/pause:3"] = Image("k8s.test/pause:3", "sha256:1")
    with mock.patch.object(api, "dry_run", side_effect=ApiError("denied by a policy", status=400)):
        assert "denied by a policy" in str(start.check(view, Values()))
        assert container_check.PodRuns("w-1").unmet_reason(view, Values()) is None
