"""Whether a control plane has room for a controller, and which pods are left on workers."""

from __future__ import annotations

import random
from typing import Any

import pytest

from kubeboot.base import timeouts
from kubeboot.components.optional_addons import controller_move, controllers, objects
from kubeboot.config import addons
from kubeboot.config.spec import AddonTemplate, AddonTemplates, ClusterSpec
from kubeboot.engine.events import Event, Notice
from kubeboot.engine.scheduler import run
from kubeboot.kube.clients.api import Object
from kubeboot.operations.addons import plans
from tests.fakes.api import FakeApi
from tests.fakes.optional_addons import MINE, OBJECTS, a_cluster, enable, sites

pytestmark = pytest.mark.sim

GATEWAY = addons.shipped()["gateway"]
ROLE = "node-role.kubernetes.io/control-plane"


def node(name: str, mebibytes: int = 1000, **spec: object) -> Object:
    meta = {"name": name, "labels": {ROLE: ""} if name.startswith("cp") else {}}
    status = {
        "allocatable": {"memory": f"{mebibytes}Mi"},
        "conditions": [{"type": "Ready", "status": "True"}],
    }
    return {"apiVersion": "v1", "kind": "Node", "metadata": meta, "spec": spec, "status": status}


def pod(name: str, on: str, phase: str, labels: Object, **spec: object) -> Object:
    meta = {"name": name, "namespace": "projectcontour", "labels": labels}
    spec = {"nodeName": on, **spec}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": spec, "status": {"phase": phase}}


def test_there_is_room_if_one_uncordoned_control_plane_has_enough_left() -> None:
    [contour] = filter(controllers.is_controller, objects.load(GATEWAY, ClusterSpec(), {}))
    chance, results = random.Random(1), set()  # noqa: S311 - test cases
    for _ in range(100):
        api, expected = FakeApi(node("w-1")), False
        for name in ("cp-1", "cp-2"):
            free, is_cordoned = chance.choice((0, 63, 64, 500)), chance.random() < 0.4
            api.put(node(name, 200 + free, unschedulable=is_cordoned))
            containers = [{"resources": {"requests": {"memory": "200Mi"}}}]
            for phase in ("Running", "Failed"):
                api.put(pod(f"{name}-{phase}", name, phase, {}, containers=containers))
            expected |= free >= 64 and not is_cordoned
        assert controllers.has_room(api, contour) == expected
        results.add(expected)
    assert results == {False, True}


def test_an_old_pod_that_has_ended_is_deleted() -> None:
    """Its kubelet could still request its token."""
    api = a_cluster(FakeApi(node("cp-1"), node("w-1")))
    assert enable(api, "gateway").failures == ()
    labels = {"app": "contour-controller", "kubeboot.io/addon": "gateway"}
    api.put(pod("ended", "w-1", "Failed", labels, serviceAccountName="contour-controller"))
    assert controller_move.exposures(api, GATEWAY) == ("Pod projectcontour/ended on w-1",)
    assert enable(api, "gateway").failures == ()
    assert not api.list("v1", "Pod")


def test_a_controller_that_is_changed_without_room_keeps_its_pod_and_passes_the_health_check() -> None:
    api, events = a_cluster(FakeApi(node("cp-1"))), list[Event]()
    assert enable(api, "gateway").failures == ()
    api.put(node("cp-1", unschedulable=True))
    new = pod("new", "", "Pending", {"kubeboot.io/addon": "gateway"}, nodeSelector={ROLE: ""})
    api.put({**new, "status": {"conditions": [{"type": "PodScheduled", "reason": "Unschedulable"}]}})

    def surge(_: FakeApi, op: str, obj: dict[str, Any]) -> None:
        if obj["kind"] == "Deployment":
            obj["status"] = {"replicas": 2, "updatedReplicas": 1, "availableReplicas": 1}

    api.reactions.append(surge)
    spec = ClusterSpec(addons={"gateway": {"nodeAddresses": True}})
    with timeouts.scaled_by(0.01):
        outcome = run(plans.plan_enable("cp-1", "cp-1", GATEWAY, spec, None), sites(api), events.append)
    assert outcome.failures == ()
    [warning] = (each.message for each in events if isinstance(each, Notice))
    assert warning.startswith("no control plane has room for the new pod of Deployment")


def test_an_own_addon_gets_no_tolerations() -> None:
    text = OBJECTS.replace("      containers:", f'      nodeSelector: {{{ROLE}: ""}}\n      containers:')
    templates = AddonTemplates(inline={"mine": AddonTemplate(description=MINE, objects=text)})
    api = a_cluster(FakeApi(node("cp-1", taints=[{"key": "site", "effect": "NoSchedule"}])))
    assert enable(api, "mine", ClusterSpec(addon_templates=templates)).failures == ()
    [web] = api.list("apps/v1", "Deployment")
    assert "tolerations" not in web["spec"]["template"]["spec"]
