"""A Node object is replaced by one with pod CIDRs of both IP families, even after an interruption."""

from __future__ import annotations

import ipaddress
import json
from typing import Any
from unittest import mock

import pytest

from kubeboot.base import errors, waiting
from kubeboot.components.network.flannel_routes import MANAGED
from kubeboot.config.spec import ClusterSpec, Networking
from kubeboot.engine.step import Drift, Later, Ok, Target
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed
from kubeboot.operations.up.ipv6.node_ranges import DIRECTORY, UNIT, UNIT_FILE, AddRange, PodRanges
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

SPEC = ClusterSpec(
    networking=Networking(
        pod_subnet="10.244.0.0/16,fd00:244::/56", service_subnet="10.96.0.0/12,fd00:96::/112"
    )
)
RANGES = PodRanges.of(SPEC)
PENDING = f"{DIRECTORY}/w-1.json"


def node(name: str, *ranges: str, **meta: Any) -> dict[str, Any]:
    spec = {"podCIDR": ranges[0], "podCIDRs": [*ranges]} if ranges else {}
    return {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, **meta}, "spec": spec}


def owned(version: str, kind: str, name: str, owner: dict[str, Any], **meta: Any) -> dict[str, Any]:
    reference = {"apiVersion": "v1", "kind": "Node", "name": "w-1", "uid": owner["metadata"]["uid"]}
    return {
        "apiVersion": version,
        "kind": kind,
        "metadata": {"name": name, "ownerReferences": [reference], **meta},
        "spec": {"nodeName": "w-1"},
    }


class Scene:
    """A worker with a static pod, and a control plane whose unit simulates the kubectl calls."""

    def __init__(self) -> None:
        self.api = FakeApi(node("cp-1", "10.244.0.0/24", "fd00:244::/64"))
        old = self.api.put(
            node("w-1", "10.244.3.0/24", labels={"disk": "ssd"}, annotations={MANAGED: "true"})
        )
        self.api.put(owned("storage.k8s.io/v1", "CSINode", "w-1", old))
        mirror = {"namespace": "kube-system", "annotations": {"kubernetes.io/config.mirror": "x"}}
        self.api.put(owned("v1", "Pod", "haproxy-w-1", old, **mirror))
        self.host = FakeHost("cp-1")
        self.host.on_start[UNIT] = self.replace
        self.target = Target(self.host, self.api)
        self.step = AddRange(id="ipv6/range-w-1", title="", on="cp-1", node="w-1", ranges=RANGES)

    def replace(self, host: FakeHost) -> None:
        """Replace the Node object, and delete the objects that the old one still owns."""
        old = self.api.get("v1", "Node", "w-1")
        uid = old["metadata"]["uid"] if old else None
        assert old is None or old["metadata"]["annotations"] == {MANAGED: "false"}, "flannel would cut it off"
        for key, obj in tuple(self.api.objects.items()):
            owners = obj["metadata"].get("ownerReferences") or ()
            if uid and (key[1:] == ("Node", "", "w-1") or any(owner["uid"] == uid for owner in owners)):
                del self.api.objects[key]
        self.api.put(json.loads(host.read(PENDING) or b""))

    def found(self) -> dict[str, Any]:
        return dict(self.api.get("v1", "Node", "w-1") or {})

    def sound(self) -> None:
        """Assert that the Node has both ranges and its labels, and that nothing is left over or lost."""
        new = self.found()
        assert new["spec"]["podCIDRs"] == ["10.244.3.0/24", "fd00:244:0:3::/64"]
        assert new["metadata"]["labels"] == {"disk": "ssd"}
        assert new["metadata"]["annotations"] == {MANAGED: "true"}
        for key in (("storage.k8s.io/v1", "CSINode", "w-1"), ("v1", "Pod", "haproxy-w-1", "kube-system")):
            owners = (self.api.get(*key) or {})["metadata"]["ownerReferences"]
            assert [owner["uid"] for owner in owners] == [new["metadata"]["uid"]]
        assert self.step.check(self.target.view, Values()) == Ok()
        assert self.host.stat(PENDING) is None and self.host.stat(UNIT_FILE) is None


def test_a_node_keeps_its_range_and_the_objects_that_it_owns() -> None:
    scene = Scene()
    found = scene.step.check(scene.target.view, Values())
    assert isinstance(found, Drift)
    assert found.summary == "recreate Node w-1 with the pod ranges 10.244.3.0/24 and an IPv6 range"
    before = scene.found()["metadata"]["uid"]
    scene.step.apply(scene.target, Values())
    scene.sound()
    assert scene.found()["metadata"]["uid"] != before


@pytest.mark.parametrize("at", range(1, 7))
@pytest.mark.parametrize("after", [False, True])
def test_the_replacement_resumes_after_an_interruption_at_any_point(at: int, after: bool) -> None:
    scene = Scene()
    scene.host.fail_at(at, after=after)
    with pytest.raises(CommandFailed):
        scene.step.apply(scene.target, Values())
    scene.host.faults.clear()
    if scene.step.check(scene.target.view, Values()) != Ok():
        scene.step.apply(scene.target, Values())
    scene.sound()


def test_a_node_that_has_registered_again_gets_its_old_range_back() -> None:
    """The control plane lost power between the two requests, and the kubelet registered first."""
    scene = Scene()
    scene.host.on_start[UNIT] = lambda host: scene.api.objects.pop(("v1", "Node", "", "w-1"), None) and None
    scene.step.apply(scene.target, Values())
    assert isinstance(scene.step.check(scene.target.view, Values()), Drift)
    scene.api.put(node("w-1", "10.244.9.0/24", labels={"disk": "ssd"}, annotations={MANAGED: "true"}))
    scene.host.stop(UNIT)
    scene.host.on_start[UNIT] = scene.replace
    scene.step.apply(scene.target, Values())
    scene.sound()


def test_the_step_waits_until_the_nodes_pods_are_back_in_the_endpoint_slices() -> None:
    scene, waited = Scene(), []
    meta = {"name": "web", "namespace": "shop"}
    scene.api.put({"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": {"nodeName": "w-1"}})
    slices = {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": meta}
    found = {**slices, "endpoints": [{"nodeName": "w-1"}, {"nodeName": "w-2"}]}
    scene.api.put(found)

    def replace(host: FakeHost) -> None:
        scene.replace(host)
        scene.api.objects.pop(("discovery.k8s.io/v1", "EndpointSlice", "shop", "web"))

    def pause(seconds: float, stop: object) -> None:
        waited.append(seconds)
        if len(waited) == 3:
            scene.api.put(found)

    scene.host.on_start[UNIT] = replace
    with mock.patch.object(waiting.CLOCK, "pause", pause):
        scene.step.apply(scene.target, Values())
    assert len(waited) == 3
    scene.sound()


def test_the_step_is_deferred_while_the_node_is_missing() -> None:
    scene = Scene()
    del scene.api.objects[("v1", "Node", "", "w-1")]
    assert scene.step.check(scene.target.view, Values()) == Later("the Node w-1")


def test_the_ipv6_range_has_the_index_of_the_nodes_ipv4_range_unless_that_is_taken() -> None:
    own = node("w-1", "10.244.3.0/24")
    assert RANGES.choose(own, [own]) == "fd00:244:0:3::/64"
    assert RANGES.choose(own, [node("a", "10.244.7.0/24", "fd00:244:0:3::/64")]) == "fd00:244::/64"
    parts = ipaddress.ip_network("fd00:244::/56").subnets(new_prefix=64)
    taken = [node(f"w-{n}", f"10.244.{n}.0/24", str(part)) for n, part in enumerate(parts)]
    with pytest.raises(errors.ConfigInvalid, match="only 256 ranges for Nodes"):
        RANGES.choose(own, taken)
