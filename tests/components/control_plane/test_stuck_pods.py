"""A kubelet without an API server is restarted exactly if it has a changed manifest to apply."""

from __future__ import annotations

import pytest

from kubeboot.components.control_plane.stuck_pods import ReplaceStuckPod
from kubeboot.engine.step import Ok, Target, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import NoApi
from tests.fakes.datacentre.clusters import created

pytestmark = [pytest.mark.sim, pytest.mark.slow]

MANIFEST = "/etc/kubernetes/manifests/etcd.yaml"


@pytest.mark.parametrize(
    ("runs", "older", "is_stuck"),
    [
        (True, "", False),
        (True, "kubelet", False),
        (True, "etcd", True),
        (False, "", False),
        (False, "kubelet", True),
    ],
)
def test_only_a_pod_from_before_its_manifest_is_stuck(runs: bool, older: str, is_stuck: bool) -> None:
    machine = created("cp-1 w-1")["cp-1"]
    pids = {name: machine.programs[name].pid for name in ("etcd", "kubelet")}
    machine.later_changes |= {(pids[older], MANIFEST)} if older else set()
    if not runs:
        machine.end(machine.programs["etcd"])
    step = ReplaceStuckPod(id="stuck", title="", on="cp-1", name="etcd")
    assert (step.check(View(machine, NoApi()), Values()) != Ok()) == is_stuck
    if is_stuck:
        step.apply(Target(machine, NoApi()), Values())
        machine.centre.wait()
        assert all(machine.programs[name].pid != pid for name, pid in pids.items())
        assert step.check(View(machine, NoApi()), Values()) == Ok()


@pytest.mark.parametrize(
    ("line", "is_stuck"),
    [
        (r'"Unable to register mirror pod" err="node \"cp-1\" not found" node="cp-1"', True),
        ('"Attempting to register node" node="cp-1"', True),
        ('"Failed to ensure lease exists, will retry" err="connection refused"', False),
    ],
)
def test_a_kubelet_that_has_read_its_node_is_left_alone(line: str, is_stuck: bool) -> None:
    machine = created("cp-1 w-1")["cp-1"]
    machine.later_changes.add((machine.programs["etcd"].pid, MANIFEST))
    machine.journals["kubelet.service"] = [line]
    step = ReplaceStuckPod(id="stuck", title="", on="cp-1", name="etcd")
    assert (step.check(View(machine, NoApi()), Values()) != Ok()) == is_stuck
