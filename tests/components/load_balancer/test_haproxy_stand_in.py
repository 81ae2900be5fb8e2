"""A temporary haproxy serves a joining machine's kubelet, and is removed once the static pod listens."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.components.load_balancer import haproxy, haproxy_stand_in
from kubeboot.components.load_balancer.haproxy_stand_in import CONTAINER_ID, LOG, POD_LISTENS, START, STOP
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed
from kubeboot.steps.restarts import INPUTS_ANNOTATION
from tests.fakes import commands
from tests.fakes.api import FakeApi
from tests.fakes.commands import FURTHER, JOIN, go
from tests.fakes.world import HAPROXY_PIDS, World
from tests.plans.test_init import above

pytestmark = pytest.mark.sim
MANIFEST = "/etc/kubernetes/manifests/haproxy.yaml"


def container_changes(world: World) -> list[str]:
    return [change.op for change in world.host.changes if change.subject == CONTAINER_ID]


def ended_before(step_id: str) -> frozenset[str]:
    return next(step.after for step in JOIN.steps.steps if step.id == step_id)


def is_gone(world: World) -> bool:
    return CONTAINER_ID not in world.host.container_table and world.host.stat(LOG) is None


def test_the_stand_in_runs_from_before_the_kubelet_starts_until_the_node_is_ready() -> None:
    assert haproxy.MANIFEST in above(JOIN.steps, "kubelet/service")
    assert START in ended_before(haproxy.MANIFEST)
    assert "node/ready" in above(JOIN.steps, POD_LISTENS)
    assert POD_LISTENS in ended_before(STOP)
    world = JOIN.clean[0]
    assert container_changes(world) == ["start_container", "end_container"]
    assert is_gone(world)


def test_on_a_control_plane_the_stand_in_waits_for_all_images_and_the_kubelet_does_not() -> None:
    assert "images/kube-proxy" in above(FURTHER.steps, START)
    assert not {START, "images/kube-proxy"} & above(FURTHER.steps, "kubelet/service")
    assert container_changes(FURTHER.clean[0]) == ["start_container", "end_container"]


def test_a_machine_that_already_has_the_pod_gets_no_stand_in() -> None:
    world = commands.after(JOIN)()
    world.host.stop("kubelet.service")
    assert go(JOIN.steps, world).failures == ()
    assert container_changes(world) == []


def test_the_stand_in_listens_while_the_pod_gets_a_new_image() -> None:
    world = commands.after(JOIN)()
    world.host.write(MANIFEST, world.host.read(MANIFEST).replace(b"/haproxy:", b"/older-haproxy:"), 0o600)
    world.host.changes.clear()
    assert go(JOIN.steps, world).failures == ()
    changes = [change.op for change in world.host.changes if change.subject in (CONTAINER_ID, MANIFEST)]
    assert changes == ["start_container", "write", "end_container"]
    assert is_gone(world)


def test_the_old_pod_does_not_count_as_listening() -> None:
    world = commands.after(JOIN)()
    name = world.host.name
    world.host.start_container(haproxy_stand_in.container("haproxy:1"))
    metadata = {
        "name": f"haproxy-{name}",
        "namespace": "kube-system",
        "annotations": {INPUTS_ANNOTATION: "old"},
    }
    api = FakeApi({"apiVersion": "v1", "kind": "Pod", "metadata": metadata})
    view = dataclasses.replace(world.target(name).view, api=api)
    assert (
        haproxy_stand_in.PodListens(name).unmet_reason(view, Values())
        == "the pod is still running with its old manifest"
    )


def test_the_stand_in_is_stopped_when_the_kubelet_does_not_start() -> None:
    world = JOIN.make()
    world.host.fail_at(MANIFEST)
    assert [failure.step for failure in go(JOIN.steps, world).failures] == [haproxy.MANIFEST]
    assert "start_container" in container_changes(world)
    assert is_gone(world)


@pytest.mark.parametrize("skipped", [("kubelet", "node"), (haproxy.MANIFEST,)])
def test_the_run_does_not_wait_for_a_pod_that_was_skipped(skipped: tuple[str, ...]) -> None:
    world = JOIN.make()
    assert go(JOIN.steps.without(skipped), world).failures == ()
    assert is_gone(world)


def test_a_machine_that_pulls_its_images_later_joins_without_the_stand_in() -> None:
    world = JOIN.make()
    world.host.fail_at(CONTAINER_ID, CommandFailed("image not found"))
    assert go(JOIN.steps.without(("images",)), world).failures == ()


def test_any_other_failure_to_start_the_stand_in_is_reported() -> None:
    world = JOIN.make()
    world.host.fail_at(CONTAINER_ID)
    assert [failure.step for failure in go(JOIN.steps, world).failures] == [START]


def test_the_pod_listens_when_its_master_has_a_worker() -> None:
    world = commands.after(JOIN)()
    view, listens = world.target(world.host.name).view, haproxy_stand_in.PodListens(world.host.name)
    world.host.start_container(haproxy_stand_in.container("haproxy:1"))
    assert listens.unmet_reason(view, Values()) is None
    del world.host.process_table[HAPROXY_PIDS[1]]
    assert listens.unmet_reason(view, Values()) == "the pod is starting"
