"""Nodes have the labels, taints and kubelet settings of their pools, and lose exactly those."""

from __future__ import annotations

import json
from typing import Any

import pytest

from kubeboot.components.kubelet import kubelet_service
from kubeboot.config import pool_marks
from tests.fakes.datacentre.clusters import NEW, Cluster, Report, at, by_kubeadm, created, kill
from tests.fakes.datacentre.copies import built_once
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

ROLE, CONTROL_PLANE = "node-role.kubernetes.io/gpu", "node-role.kubernetes.io/control-plane:NoSchedule"
TAINT = {"key": "gpu", "value": "yes", "effect": "NoSchedule"}
GPU = {"gpu": {"labels": {"disk": "ssd", ROLE: ""}, "taints": [TAINT]}}
OF_GPU = {"disk": "ssd", ROLE: "", "gpu:NoSchedule": "yes"}
EMPTY: dict[str, Any] = {"gpu": {}}
IN_GPU = {"pools": ["gpu"]}
WITH_OWN_DISK = {"w-1": IN_GPU | {"labels": {"disk": "hdd"}}}


def run(cluster: Cluster, line: str, hosts: dict[str, Any], listen: Any = None, **settings: Any) -> Report:
    """`hosts` has further fields of the machines' entries."""
    entries = [
        {
            "name": name,
            "address": cluster[name].address,
            "role": "control-plane" if "cp" in name else "worker",
        }
        | hosts.get(name, {})
        for name in cluster.names
    ]
    document = {"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster", "hosts": entries, **settings}
    path = cluster.centre.write(f"pools-{cluster.centre.next_number()}.yaml", json.dumps(document))
    return cluster.run_on("workstation", f"{line} --config {path}", listen)


def up(cluster: Cluster, hosts: dict[str, Any], **settings: Any) -> Report:
    report = run(cluster, "up", hosts, **settings).require_success()
    run(cluster, "plan", hosts, **settings).require_success()
    return report


def marks(cluster: Cluster, name: str) -> dict[str, str]:
    """Return the Node's labels and taints, without those that every Node of its role has."""
    node = cluster.store.get("nodes", name)
    found = {
        f"{each['key']}:{each['effect']}": each.get("value", "") for each in node["spec"].get("taints", ())
    }
    usual = ("kubernetes.io/", "kubeboot.", "node.kubernetes.io/", "node-role.kubernetes.io/control-plane")
    return found | {
        key: value for key, value in node["metadata"]["labels"].items() if not key.startswith(usual)
    }


def mark_by_hand(cluster: Cluster, name: str, labels: dict[str, str], *taints: Any) -> None:
    present = cluster.store.get("nodes", name)["spec"].get("taints", ())
    cluster.patch("nodes", name, metadata={"labels": labels}, spec={"taints": [*present, *taints]})


def join(cluster: Cluster, name: str, options: str) -> Report:
    line = cluster.centre.run("token create --print-join-command", on="cp-1").out
    return cluster.run_on(name, f"{line[line.index('join') :].strip()} {options}").require_success()


def marked_by_hand(name: str) -> Cluster:
    cluster = created("cp-1 w-1")
    mark_by_hand(cluster, name, {"team": "a"}, {"key": "mine", "effect": "NoSchedule"})
    return cluster


@built_once
def _in_gpu(name: str) -> Cluster:
    cluster = marked_by_hand(name)
    before = marks(cluster, name)
    assert up(cluster, {name: IN_GPU}, pools=GPU).stopped("kubelet") == [name]
    assert marks(cluster, name) == before | OF_GPU
    return cluster


@pytest.mark.parametrize(
    ("name", "way"), [("w-1", "emptied"), ("w-1", "left"), long("cp-1", "emptied"), ("cp-1", "left")]
)
def test_only_the_pools_marks_come_and_go(name: str, way: str) -> None:
    before, cluster = marked_by_hand(name), _in_gpu(name)
    hosts, pools = ({}, GPU) if way == "left" else (IN_GPU, EMPTY)
    up(cluster, {name: hosts}, pools=pools)
    assert marks(cluster, name) == marks(before, name)
    labels = before.store.get("nodes", name)["metadata"]["labels"]
    assert cluster.store.get("nodes", name)["metadata"]["labels"] == labels


def test_the_layers_override_each_other_and_return() -> None:
    """Each key is set by the layer of the same name and by all below it. Then that layer gives it up."""
    cluster, order = created("cp-1 w-1"), ("cluster", "all", "worker", "a", "b", "host")

    def layer(value: str, keys: tuple[str, ...]) -> dict[str, Any]:
        taints = [{"key": key, "value": value, "effect": "PreferNoSchedule"} for key in keys]
        return {"labels": dict.fromkeys(keys, value), "taints": taints} if keys else {}

    for given_up, winners in ((0, order[1:]), (1, order[:-1])):
        pools = {name: layer(name, order[order.index(name) + given_up :]) for name in order[1:]}
        hosts = {"w-1": {"pools": ["a", "b"], **pools.pop("host")}}
        up(cluster, hosts, pools=pools, node=layer("cluster", order[1:]), complete=True)
        labels = dict(zip(order[1:], winners, strict=True))
        assert marks(cluster, "w-1") == labels | {f"{key}:PreferNoSchedule": labels[key] for key in labels}


def test_a_pool_neither_removes_nor_restores_the_control_planes_taint() -> None:
    cluster, pools = created("cp-1 w-1"), {"control-plane": {"labels": {"a": "1"}, "taints": [TAINT]}}
    up(cluster, {}, pools=pools)
    assert marks(cluster, "cp-1") == {CONTROL_PLANE: "", "a": "1", "gpu:NoSchedule": "yes"}
    cluster.patch("nodes", "cp-1", spec={"taints": []})
    up(cluster, {}, pools={"control-plane": {"labels": {"b": "2"}}})
    assert marks(cluster, "cp-1") == {"b": "2"}


def test_a_machine_that_misses_the_change_loses_its_marks_later() -> None:
    cluster = _in_gpu("w-1")
    run(cluster, "up --limit cp-1", {"w-1": IN_GPU}, pools=EMPTY).require_success()
    run(cluster, "up", {"w-1": IN_GPU}, at("node/mark", kill, "w-1"), pools=EMPTY)
    up(cluster, {"w-1": IN_GPU}, pools=EMPTY)
    assert marks(cluster, "w-1") == {"team": "a", "mine:NoSchedule": ""}


@built_once
def _joined_by_itself() -> Cluster:
    cluster = created("cp-1")
    up(cluster, {}, pools=GPU)
    own = cluster.centre.config("", node={"labels": {"rack": "7"}})
    assert f"left out the label {ROLE}" in join(cluster, "w-1", f"--pool gpu --config {own}").text
    assert marks(cluster, "w-1") == {"disk": "ssd", "gpu:NoSchedule": "yes", "rack": "7"}
    assert not join(cluster, "w-1", "").disruptions
    return cluster


@pytest.mark.parametrize(
    ("way", "is_interrupted"),
    [
        ("emptied", True),
        ("left", False),
        long("emptied earlier", False),
        long("emptied", False),
        long("emptied earlier", True),
        long("left", True),
    ],
)
def test_a_worker_that_has_joined_by_itself_loses_its_marks(way: str, is_interrupted: bool) -> None:
    cluster = _joined_by_itself()
    if way == "emptied earlier":
        up(cluster, {}, pools=EMPTY)
    cluster = cluster.only("cp-1 w-1")
    hosts, pools = ({}, GPU) if way == "left" else ({"w-1": IN_GPU}, EMPTY)
    if is_interrupted:
        run(cluster, "up", hosts, at("node/mark", kill, "w-1"), pools=pools)
    up(cluster, hosts, pools=pools)
    assert marks(cluster, "w-1") == {"rack": "7"}


@built_once
def _with_own_disk() -> Cluster:
    cluster = created("cp-1 w-1")
    up(cluster, WITH_OWN_DISK, pools=GPU | {"all": {"labels": {ROLE: ""}, "kubelet": {"maxPods": 50}}})
    return cluster


def test_join_changes_nothing_on_a_listed_worker() -> None:
    report = join(_with_own_disk(), "w-1", "")
    assert not report.disruptions and "left out the label" not in report.text


def test_a_workers_files_remove_nothing_that_others_have_set() -> None:
    cluster = created("cp-1 w-1")
    up(cluster, {}, pools=GPU)
    mark_by_hand(cluster, "w-1", {"disk": "ssd", ROLE: ""}, TAINT)
    for path in (kubelet_service.FLAGS, kubelet_service.NODE_CONFIG):
        forged = pool_marks.comment((*OF_GPU, "new"), {"new": "forged"}).encode()
        cluster["w-1"].write(path, forged + cluster["w-1"].content(path))
    report = run(cluster, "up", {}, pools=GPU).require_success()
    assert marks(cluster, "w-1") == OF_GPU
    assert "only its own files say that a pool set it" in report.text


@pytest.mark.long
def test_a_kubelet_setting_restarts_only_the_kubelets_that_it_changes() -> None:
    cluster, hosts = created("cp-1 w-1 w-2"), {"w-1": IN_GPU}
    pools = {"gpu": {"kubelet": {"maxPods": 60}}}
    assert up(cluster, hosts, pools=pools).stopped("kubelet") == ["w-1"]
    assert sorted(up(cluster, hosts, pools=pools, kubelet={"maxPods": 90}).stopped("kubelet")) == [
        "cp-1",
        "w-2",
    ]
    assert cluster["w-1"].programs["kubelet"].config["maxPods"] == 60
    assert up(cluster, hosts, pools=EMPTY).stopped("kubelet") == ["w-1"]
    assert cluster["w-1"].programs["kubelet"].config["maxPods"] == 90


def test_a_pools_cpu_manager_drains_only_its_nodes() -> None:
    cluster, hosts = created("cp-1 w-1 w-2"), {"w-1": IN_GPU}
    static = {"gpu": {"kubelet": {"cpuManagerPolicy": "static", "kubeReserved": {"cpu": "200m"}}}}
    assert up(cluster, hosts, pools=static).drained == ["w-1"]
    assert up(cluster, {}, pools=static).drained == ["w-1"]


def test_an_adoption_applies_the_pools() -> None:
    cluster, hosts = by_kubeadm("cp-1 w-1"), {"w-1": IN_GPU}
    pools = {"gpu": GPU["gpu"] | {"kubelet": {"maxPods": 50}}}
    run(cluster, "adopt --yes", hosts, pools=pools).require_success()
    assert marks(cluster, "w-1") == OF_GPU and cluster["w-1"].programs["kubelet"].config["maxPods"] == 50
    run(cluster, "plan", hosts, pools=pools).require_success()


def test_an_upgrade_and_doctor_know_the_pools_settings() -> None:
    cluster = _with_own_disk()
    for name in cluster.names:
        assert not [each for each in cluster.run_on(name, "doctor").findings if each.startswith("Drift")]
    run(cluster, f"upgrade apply {NEW}", WITH_OWN_DISK).require_success()
    assert cluster["w-1"].programs["kubelet"].config["maxPods"] == 50
    assert marks(cluster, "w-1") == OF_GPU | {"disk": "hdd"}
