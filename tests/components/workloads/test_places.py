"""Whether an evicted pod of w-1 can run on another Node, or at least on its own afterwards."""

from __future__ import annotations

import random
from typing import Any

import pytest

from kubeboot.components.node import placement
from kubeboot.components.workloads.places import Places
from kubeboot.components.workloads.replicas import replica_of
from tests.every import every
from tests.fakes.api import FakeApi
from tests.preflight.cluster import claiming, controller, edited, local_volume, node, pod

HOST, ZONE = "kubernetes.io/hostname", "topology.kubernetes.io/zone"
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
CORDON = {
    "unschedulable": True,
    "taints": [{"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}],
}
GPU = {"nodeSelector": {"gpu": "yes"}}


def worker(name: str, zone: str = "a", **options: Any) -> Any:
    return edited(node(name, **options), metadata={"labels": {HOST: name, ZONE: zone}})


def apart(key: str, app: str = "web") -> dict[str, Any]:
    term = {"topologyKey": key, "labelSelector": {"matchLabels": {"app": app}}}
    return {"affinity": {"podAntiAffinity": {REQUIRED: [term]}}}


def spread(**rule: Any) -> dict[str, Any]:
    usual = {"topologyKey": HOST, "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}
    selected = {"labelSelector": {"matchLabels": {"app": "web"}}}
    return {"topologySpreadConstraints": [usual | selected | rule]}


def places(*objects: Any) -> Places:
    api = FakeApi(worker("w-1"), worker("w-2"), controller("ReplicaSet"), *objects)
    return Places(api, placement.read_nodes(api))


TAINTED = worker("w-2", taint="db")
SIBLING = pod("b", nodeName="w-2")
FOR_GPUS = edited(TAINTED, spec={"taints": [{"key": "dedicated", "value": "gpu", "effect": "NoSchedule"}]})
WITH_PORT = {"ports": [{"hostPort": 80}]}


@pytest.mark.parametrize(
    ("spec", "objects", "can_move"),
    [
        ({}, (), True),
        ({}, (worker("w-2", ready=False),), False),
        ({}, (edited(worker("w-2"), spec=CORDON),), False),
        ({}, (TAINTED,), False),
        ({}, (edited(TAINTED, spec={"taints": [{"key": "db", "effect": "PreferNoSchedule"}]}),), True),
        ({"tolerations": [{"key": "db", "operator": "Exists"}]}, (TAINTED,), True),
        ({"tolerations": [{"operator": "Exists"}]}, (TAINTED,), True),
        ({"tolerations": [{"operator": "Exists", "effect": "NoExecute"}]}, (TAINTED,), False),
        ({"tolerations": [{"key": "dedicated", "value": "gpu"}]}, (FOR_GPUS,), True),
        ({"tolerations": [{"key": "dedicated", "value": "web"}]}, (FOR_GPUS,), False),
        ({"tolerations": [{"key": "dedicated"}]}, (FOR_GPUS,), False),
        ({"tolerations": [{"key": "dedicated", "value": "gpu", "effect": "NoExecute"}]}, (FOR_GPUS,), False),
        ({"initContainers": [{**WITH_PORT, "restartPolicy": "Always"}]}, (SIBLING,), False),
        ({"initContainers": [WITH_PORT]}, (SIBLING,), True),
        ({"nodeSelector": {HOST: "w-1"}}, (), False),
        ({"nodeSelector": {ZONE: "a"}}, (), True),
        ({"volumes": claiming("db")}, (local_volume("db", "w-1"),), False),
        ({"volumes": claiming("db")}, (local_volume("other", "w-1"),), True),
        (apart(HOST), (), True),
        (apart(HOST), (SIBLING,), False),
        ({"containers": [{"ports": [{"hostPort": 80}]}]}, (SIBLING,), False),
        ({"containers": [{"ports": [{"containerPort": 80}]}]}, (SIBLING,), True),
        (apart(HOST), (edited(SIBLING, status={"phase": "Failed", "conditions": None}),), True),
        (apart(HOST, "cache"), (SIBLING,), True),
        (apart(HOST), (SIBLING, worker("w-3")), True),
        (apart(ZONE), (worker("w-2", "b"), SIBLING, worker("w-3", "b")), False),
        (apart(ZONE), (worker("w-2", "b"), SIBLING, worker("w-3", "a")), True),
    ],
)
def test_a_pod_moves_only_where_the_scheduler_may_put_it(spec: Any, objects: Any, can_move: bool) -> None:
    assert places(*objects).can_move(replica_of(pod("a", **spec))) is can_move


def near(key: str) -> dict[str, Any]:
    return {"affinity": {"podAffinity": apart(key)["affinity"]["podAntiAffinity"]}}


def claim(mode: str) -> Any:
    meta = {"name": "db", "namespace": "default"}
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": meta,
        "spec": {"accessModes": [mode]},
    }


@pytest.mark.parametrize(
    ("spec", "objects", "is_together"),
    [
        (near(HOST), (), True),
        (near(ZONE), (), False),
        (near(HOST), (pod("c", nodeName="w-2"),), False),
        ({"volumes": claiming("db")}, (claim("ReadWriteOnce"),), True),
        ({"volumes": claiming("db")}, (claim("ReadWriteMany"),), False),
    ],
)
def test_some_replicas_can_move_only_together(spec: Any, objects: Any, is_together: bool) -> None:
    found, evicted = places(pod("b", **spec), *objects), replica_of(pod("a", **spec))
    assert (found.moves_with_others(evicted), found.can_move(evicted)) == (is_together, not is_together)
    assert places(*objects).can_move(evicted)


@pytest.mark.parametrize(
    ("rule", "others", "is_removed", "can_move"),
    [
        ({}, "w-1 w-2", False, True),
        ({}, "w-1 w-2 w-2 w-3 w-3", False, False),
        ({}, "w-1 w-2 w-2 w-3 w-3", True, True),
        ({}, "w-2 w-3", False, False),
        ({"maxSkew": 2}, "w-2 w-3", False, True),
        ({"nodeTaintsPolicy": "Honor"}, "w-2 w-3", False, True),
        ({"whenUnsatisfiable": "ScheduleAnyway"}, "w-2 w-3", False, True),
        ({"topologyKey": ZONE}, "w-2 w-3", False, True),
    ],
)
def test_a_cordoned_node_still_counts_in_a_spread(
    rule: Any, others: str, is_removed: bool, can_move: bool
) -> None:
    found = places(worker("w-3"), *(pod(f"p-{n}", nodeName=on) for n, on in enumerate(others.split())))
    ask = found.survives_removal if is_removed else found.can_move
    assert ask(replica_of(pod("a", **spread(**rule)))) is can_move


def test_a_tainted_node_limits_a_spread_even_after_a_removal() -> None:
    found = places(worker("cp-1", taint="control-plane"), SIBLING)
    assert not found.survives_removal(replica_of(pod("a", **spread())))


def test_a_node_without_the_topology_key_takes_no_pod_of_a_spread() -> None:
    assert not places(node("w-2")).can_move(replica_of(pod("a", **spread(topologyKey=ZONE))))


@every("seed", range(60))
def test_a_pod_can_move_if_and_only_if_a_node_passes_every_test(seed: int) -> None:
    draw = random.Random(seed)  # noqa: S311
    names = [f"w-{number}" for number in range(2, 6)]
    down, tainted, far, occupied, away = (set(draw.sample(names, draw.randint(0, 2))) for _ in range(5))
    nodes = (
        worker(name, "b" if name in far else "a", ready=name not in down, taint="db" * (name in tainted))
        for name in names
    )
    found = places(*nodes, *(pod(f"on-{name}", nodeName=name) for name in occupied))
    evicted = replica_of(pod("a", nodeSelector={ZONE: "a"}, **apart(HOST)))
    assert found.can_move(evicted, away) is bool({*names} - down - tainted - far - occupied - away)


OWN_CORDON = {"annotations": {"kubeboot.io/cordoned-by-removal": "true"}}


@pytest.mark.parametrize(
    ("spec", "own", "reason"),
    [
        ({}, worker("w-1"), ""),
        ({}, worker("w-1", ready=False, taint="node.kubernetes.io/unreachable"), ""),
        ({}, edited(worker("w-1"), spec=CORDON, metadata=OWN_CORDON), ""),
        ({}, edited(worker("w-1"), spec=CORDON), "w-1 is cordoned"),
        ({}, worker("w-1", taint="new"), "w-1 has the taint new"),
        ({"tolerations": [{"key": "db"}]}, worker("w-1", taint="new"), ""),
        (GPU, worker("w-1"), "w-1 lacks the label gpu=yes"),
    ],
)
def test_a_pod_is_homeless_if_not_even_its_own_node_takes_it_back(spec: Any, own: Any, reason: str) -> None:
    assert places(own, TAINTED).why_homeless(replica_of(pod("a", **spec))) == reason
