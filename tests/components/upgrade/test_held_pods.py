"""Rolling updates that are blocked by powered-off machines, in an in-memory cluster."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.components.upgrade.held_pods import ReplaceHeldPods
from kubeboot.engine.step import Drift, Ok
from kubeboot.engine.values import Values
from tests.fakes import cluster as clusters
from tests.fakes import pauses
from tests.fakes.api import Change, FakeApi

pytestmark = pytest.mark.sim

GENERATION = "deprecated.daemonset.template.generation"


@pytest.fixture(autouse=True)
def clock() -> Iterator[pauses.Pauses]:
    with pauses.skipped() as made:
        yield made


def node(name: str, ready: str = "True") -> dict[str, Any]:
    conditions = [{"type": "Ready", "status": ready}]
    return {
        "apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": {"conditions": conditions}
    }  # fmt: skip


def daemon_set(limit: int | str = "25%", wanted: int = 3, strategy: str = "RollingUpdate") -> dict[str, Any]:
    update = {"type": strategy, "rollingUpdate": {"maxUnavailable": limit}}
    return {
        "apiVersion": "apps/v1",
        "kind": "DaemonSet",
        "metadata": {
            "name": "kube-proxy",
            "namespace": "kube-system",
            "generation": 2,
            "annotations": {GENERATION: "2"},
        },
        "spec": {"selector": {"matchLabels": {"k8s-app": "kube-proxy"}}, "updateStrategy": update},
        "status": {"desiredNumberScheduled": wanted},
    }


def pod(on: str, generation: str = "1", ready: str = "True") -> dict[str, Any]:
    labels = {"k8s-app": "kube-proxy", "pod-template-generation": generation}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": f"kube-proxy-{on}-{generation}", "namespace": "kube-system", "labels": labels},
        "spec": {"nodeName": on},
        "status": {"conditions": [{"type": "Ready", "status": ready}]},
    }


def api(limit: int | str = "25%", wanted: int = 3, strategy: str = "RollingUpdate") -> FakeApi:
    """Return a cluster where worker-1 is off with a pending new pod, and cp-1 and cp-2 run old pods."""
    nodes = (node("cp-1"), node("cp-2"), node("worker-1", "Unknown"))
    pods = (pod("cp-1"), pod("cp-2"), pod("worker-1", "2", "False"))
    return FakeApi(*nodes, *pods, daemon_set(limit, wanted, strategy))


def step(cluster: FakeApi, *, works: bool = True, lag: int = 0) -> ReplaceHeldPods:
    """Return the step. During its pauses, a simulated controller creates the next pod.

    `lag`: the number of pauses for which the controller still uses the previous template.
    """
    observed = itertools.chain([1] * lag, itertools.repeat(2))

    def pause(_: float) -> None:
        generation, seen = next(observed), daemon_set()
        seen["status"]["observedGeneration"] = generation
        cluster.put(seen)
        for name in ("cp-1", "cp-2"):
            if cluster.get("v1", "Pod", f"kube-proxy-{name}-1", "kube-system") is None:
                cluster.put(pod(name, str(generation), str(works)))

    pauses.call_in_each(pause)
    daemon_sets = frozenset({("kube-system", "kube-proxy")})
    return ReplaceHeldPods(id="x", title="", on="cp-1", daemon_sets=daemon_sets)


@pytest.mark.parametrize("lag", [0, 1, 120])
def test_each_ready_node_gets_the_new_pod_and_the_next_waits_for_it(lag: int) -> None:
    cluster = api()
    replace, target = step(cluster, lag=lag), clusters.on(cluster)
    found = replace.check(target.view, Values())
    assert isinstance(found, Drift)
    assert "kube-system/kube-proxy-cp-1-1, kube-system/kube-proxy-cp-2-1" in found.summary
    replace.apply(target, Values())
    deleted = [Change("delete", f"Pod kube-system/kube-proxy-{name}-1") for name in ("cp-1", "cp-2")]
    assert cluster.changes == deleted
    assert replace.check(target.view, Values()) == Ok()


def test_no_pod_is_deleted_if_the_controller_never_observes_the_change() -> None:
    cluster = api()
    with pytest.raises(errors.TimedOut, match="to observe the change of kube-system/kube-proxy"):
        step(cluster, lag=1000).apply(clusters.on(cluster), Values())
    assert cluster.changes == []


def test_a_template_that_does_not_work_stops_at_the_first_node() -> None:
    cluster = api()
    with pytest.raises(errors.TimedOut, match="240s for the new pod of kube-system/kube-proxy on cp-1"):
        step(cluster, works=False).apply(clusters.on(cluster), Values())
    assert cluster.get("v1", "Pod", "kube-proxy-cp-2-1", "kube-system") is not None


@pytest.mark.parametrize(
    "cluster",
    [
        api(limit=2),
        api(limit="34%"),
        api(wanted=5),
        api(strategy="OnDelete"),
        FakeApi(node("cp-1", "Unknown")),
    ],
    ids=["two may be missing", "two of three", "two of five", "people replace them", "no DaemonSet"],
)
def test_the_step_does_nothing_if_the_controller_can_proceed_or_must_not_replace_pods(
    cluster: FakeApi,
) -> None:
    assert step(cluster).check(clusters.on(cluster).view, Values()) == Ok()


def test_nothing_is_replaced_where_every_machine_runs() -> None:
    cluster = api()
    cluster.put(node("worker-1"))
    assert step(cluster).check(clusters.on(cluster).view, Values()) == Ok()
