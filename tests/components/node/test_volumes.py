"""Volumes leave a drained machine, and are forced off it only if it does not respond."""

from __future__ import annotations

import socket
from typing import Any

import pytest

from kubeboot.components.node import volumes
from kubeboot.components.node.volumes import OUT_OF_SERVICE, DetachVolumes, VolumesDetached, VolumesReleased
from kubeboot.engine.step import Blocked, Drift, Ok
from kubeboot.engine.values import Values
from tests.fakes import cluster as clusters
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.preflight.cluster import attachment, claiming, edited, node, pod

pytestmark = pytest.mark.sim

ADDRESS = "192.0.2.21"
STEP = DetachVolumes(id="remove/x", title="", on="@cluster", node="w-1", addresses=(ADDRESS,))
SILENT = node("w-1", ready=False)
ONE = Drift("detach 1 volume of w-1", "remove")
TIMEOUT = TimeoutError("timed out")


def reaching(ssh: OSError | None, kubelet: OSError | None) -> FakeHost:
    """Return a host whose connections to the machine's two ports fail in this way, or succeed."""

    def connect(failure: OSError | None) -> socket.socket:
        if failure:
            raise failure
        return socket.socket()

    host = FakeHost()
    host.dialers[ADDRESS, 22], host.dialers[ADDRESS, 10250] = lambda: connect(ssh), lambda: connect(kubelet)
    return host


def taints(api: FakeApi) -> Any:
    return api.list("v1", "Node", keep=lambda each: each["spec"].get("taints"))[0]


def claim(name: str) -> Any:
    meta = {"name": name, "namespace": "default"}
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": meta,
            "spec": {"volumeName": "db"}}  # fmt: skip


def test_volumes_of_a_dead_machine_are_released_with_the_out_of_service_taint() -> None:
    api = FakeApi(SILENT, attachment("w-1"), attachment("w-2", "other"))
    do = clusters.on(api, reaching(TIMEOUT, OSError(113, "No route to host")))
    assert STEP.check(do.view, Values()) == ONE
    STEP.apply(do, Values())
    STEP.apply(do, Values())
    assert taints(api) == [OUT_OF_SERVICE]
    assert VolumesDetached("w-1").unmet_reason(do.view, Values()) == "still attached: csi-db"
    api.delete("storage.k8s.io/v1", "VolumeAttachment", "csi-db")
    assert VolumesDetached("w-1").unmet_reason(do.view, Values()) is None
    assert STEP.check(do.view, Values()) == Ok()


@pytest.mark.parametrize(
    "answers",
    [(None, TIMEOUT), (TIMEOUT, None), (TIMEOUT, ConnectionRefusedError(111, "Connection refused"))],
)
def test_volumes_stay_on_a_silent_machine_that_responds_until_the_user_declares_it_off(answers: Any) -> None:
    api = FakeApi(SILENT, attachment("w-1"))
    view = clusters.on(api, reaching(*answers)).view
    found = STEP.check(view, Values())
    assert isinstance(found, Blocked) and found.reason == "KB_VOLUMES_IN_USE" and ADDRESS in found.message
    assert "kubectl taint node w-1 node.kubernetes.io/out-of-service=" in str(found.hint)
    api.put(edited(SILENT, spec={"taints": [{**OUT_OF_SERVICE, "value": "nodeshutdown"}]}))
    assert STEP.check(view, Values()) == ONE


def test_a_silent_machine_without_volumes_may_respond() -> None:
    assert STEP.check(clusters.on(FakeApi(SILENT), reaching(None, None)).view, Values()) == Ok()


@pytest.mark.parametrize("ready", ["True", "False"])
def test_a_kubelet_that_reports_unmounts_its_volumes_itself(ready: str) -> None:
    reporting = edited(node("w-1"), status={"conditions": [{"type": "Ready", "status": ready}]})
    api = FakeApi(reporting, attachment("w-1"))
    do = clusters.on(api, reaching(None, None))
    assert STEP.check(do.view, Values()) == ONE
    STEP.apply(do, Values())
    assert not taints(api)
    assert VolumesReleased("w-1").unmet_reason(do.view, Values()) == "still attached: csi-db"


def test_a_reboot_does_not_wait_for_a_silent_kubelet() -> None:
    view = clusters.on(FakeApi(SILENT, attachment("w-1"))).view
    assert VolumesReleased("w-1").unmet_reason(view, Values()) is None


USER = pod("a", volumes=claiming("db"))
DAEMON = pod("a", owner="DaemonSet", volumes=claiming("db"))


@pytest.mark.parametrize(
    ("user", "before", "after"),
    [
        (DAEMON, False, False),
        (pod("a", owner="DaemonSet", volumes=[{"name": "tmp", "ephemeral": {}}]), False, False),
        (USER, True, False),
        (edited(USER, metadata={"deletionTimestamp": "2026-11-20T00:00:00Z"}), True, True),
        (edited(USER, status={"phase": "Succeeded"}), True, True),
        (edited(DAEMON, spec={"nodeName": "w-2"}), True, True),
    ],
    ids=["DaemonSet", "ephemeral", "arrived despite the cordon", "terminating", "ended", "elsewhere"],
)
def test_the_volume_of_a_pod_that_stays_is_not_awaited(user: Any, before: bool, after: bool) -> None:
    api = FakeApi(node("w-1"), attachment("w-1"), claim("db"), claim("a-tmp"), user)
    view = clusters.on(api).view
    assert STEP.check(view, Values()) == (ONE if before else Ok())
    assert bool(VolumesDetached("w-1").unmet_reason(view, Values())) is after


def test_the_csi_drivers_of_a_node_are_named() -> None:
    def csi_node(name: str, drivers: Any) -> Any:
        return {"apiVersion": "storage.k8s.io/v1", "kind": "CSINode", "metadata": {"name": name},
                "spec": {"drivers": drivers}}  # fmt: skip

    api = FakeApi(csi_node("w-1", [{"name": "driver.longhorn.io"}]), csi_node("w-2", None))
    assert "driver.longhorn.io" in volumes.describe_drivers(api, "w-1")
    assert volumes.describe_drivers(api, "w-2") == volumes.describe_drivers(api, "w-3") == ""
