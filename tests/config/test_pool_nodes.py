"""The labels, taints and kubelet settings of pools are validated, and add up in their order."""

from __future__ import annotations

import itertools
from typing import Any

import pytest

from kubeboot.base import yaml_text
from kubeboot.components.kubelet import config, kubelet_service
from kubeboot.components.optional_addons import controllers
from kubeboot.config import pool_marks, pools
from kubeboot.config.node import NodeSettings, Role
from kubeboot.config.problems import ConfigProblems, format_path
from kubeboot.config.spec import API_VERSION, ClusterSpec
from tests.config.support import load

STATIC = {"cpuManagerPolicy": "static"}
CONTROL_PLANE = "node-role.kubernetes.io/control-plane"


def spec(host: dict[str, Any] | None = None, **fields: Any) -> ClusterSpec:
    hosts = [{"name": "cp", "role": "control-plane"}, {"name": "w", **(host or {})}]
    return load(yaml_text.dump({"apiVersion": API_VERSION, "kind": "Cluster", "hosts": hosts, **fields})).spec


def problems(host: dict[str, Any] | None = None, **fields: Any) -> list[str]:
    try:
        spec(host, **fields)
    except ConfigProblems as error:
        return [format_path(problem.path) for problem in error.problems]
    return []


def config_text(given: ClusterSpec, role: Role = "worker") -> str:
    given = given.placed(given.hosts[1].placement)
    node = NodeSettings("w", "192.0.2.1", role, pools=pools.resolve(given, role))
    return kubelet_service.pooled_config(yaml_text.dump(config.kubelet_config(given)), given, node)


@pytest.mark.parametrize(
    ("kubelet", "field"),
    [
        ({"maxPod": 5}, "maxPod"),
        ({"maxPods": "many"}, "maxPods"),
        ({"maxPods": 500}, "maxPods"),
        ({"readOnlyPort": 10250}, "readOnlyPort"),
        ({"evictionHard": {"memory.available": "little"}}, "evictionHard"),
        ({"featureGates": {"NoSuchGate": True}}, "featureGates"),
        (STATIC, "cpuManagerPolicy"),
        ({"cgroupDriver": "cgroupfs"}, "cgroupDriver"),
        ({"clusterDomain": "other.local"}, "clusterDomain"),
        ({"clusterDNS": ["192.0.2.53"]}, "clusterDNS"),
        ({"serverTLSBootstrap": False}, "serverTLSBootstrap"),
        ({"featureGates": {"RotateKubeletServerCertificate": False}}, "featureGates"),
        ({"registerWithTaints": [{"key": "a", "effect": "NoSchedule"}]}, "registerWithTaints"),
    ],
)
def test_a_wrong_kubelet_setting_is_reported_once_where_it_is_written(kubelet: Any, field: str) -> None:
    for name, members in (("all", []), ("a", ["a"]), ("a", [])):
        (found,) = problems({"pools": members}, pools={name: {"kubelet": kubelet}})
        assert found.startswith(f"pools.{name}.kubelet.{field}")
    (found,) = problems({"kubelet": kubelet})
    assert found.startswith(f"hosts[1].kubelet.{field}")


def test_kubelet_settings_are_judged_by_their_sum() -> None:
    assert not problems(
        {"pools": ["a"], "kubelet": {"reservedSystemCPUs": "0"}}, pools={"a": {"kubelet": STATIC}}
    )
    both = {
        "a": {"kubelet": {"imageGCHighThresholdPercent": 82}},
        "b": {"kubelet": {"imageGCLowThresholdPercent": 83}},
    }
    assert not problems(pools=both)
    assert problems({"pools": ["a", "b"]}, pools=both) == ["pools.a.kubelet.imageGCHighThresholdPercent"]


def test_only_a_host_has_a_provider_id() -> None:
    assert not problems({"kubelet": {"providerID": "metal://1"}})
    assert problems(pools={"a": {"kubelet": {"providerID": "metal://1"}}}) == ["pools.a.kubelet.providerID"]


@pytest.mark.parametrize(
    "pool",
    [
        {"labels": {CONTROL_PLANE: ""}},
        {"labels": {config.ADDRESS: "192.0.2.1"}},
        {"labels": {"kubernetes.io/hostname": "a"}},
        {"labels": {"a b": "c"}},
        {"taints": [{"key": CONTROL_PLANE, "effect": "PreferNoSchedule"}]},
        {"taints": [{"key": "a", "value": "b c", "effect": "NoSchedule"}]},
    ],
)
def test_a_wrong_label_or_taint_is_refused(pool: Any) -> None:
    (found,) = problems(pools={"a": pool})
    assert found.startswith(f"pools.a.{next(iter(pool))}")


def test_the_last_layer_with_a_kubelet_setting_wins() -> None:
    for is_set in itertools.product((False, True), repeat=4):
        cluster, role, pool, host = ({"maxPods": 10 + n} if each else {} for n, each in enumerate(is_set))
        given = spec(
            {"pools": ["a"], "kubelet": host},
            kubelet=cluster,
            pools={"a": {"kubelet": pool}, "worker": {"kubelet": role}},
        )
        assert yaml_text.load(config_text(given)).get("maxPods") == (host or pool or role or cluster).get(
            "maxPods"
        )
        assert yaml_text.load(config_text(given, "etcd")).get("maxPods") == cluster.get("maxPods")


def test_equal_settings_give_the_same_file_wherever_they_are_written() -> None:
    pods, burst = {"maxPods": 60}, {"eventBurst": 7}
    ways = [
        ({}, pods | burst),
        (pods, burst),
        (burst, pods),
        ({"maxPods": 9}, burst | pods),
        (burst | pods, {}),
    ]
    texts = {config_text(spec(kubelet=shared, pools={"all": {"kubelet": own}})) for shared, own in ways}
    assert len(texts) == 1


def test_a_threshold_adds_to_those_in_effect() -> None:
    own = {"kubelet": {"evictionHard": {"memory.available": "1Gi"}}}
    assert yaml_text.load(config_text(spec(own)))["evictionHard"] == {
        "memory.available": "1Gi",
        "nodefs.available": "10%",
        "nodefs.inodesFree": "5%",
        "imagefs.available": "15%",
        "imagefs.inodesFree": "5%",
    }
    found = yaml_text.load(config_text(spec(own, kubelet={"evictionHard": {"pid.available": "9%"}})))
    assert found["evictionHard"] == {"memory.available": "1Gi", "pid.available": "9%"}


@pytest.mark.parametrize(("serializes", "parallel"), [(True, None), (False, 3)])
def test_a_default_follows_the_pools_setting(serializes: bool, parallel: int | None) -> None:
    given = spec(
        {"kubelet": {"serializeImagePulls": serializes}}, kubelet={"serializeImagePulls": not serializes}
    )
    assert yaml_text.load(config_text(given)).get("maxParallelImagePulls") == parallel


def test_controllers_tolerate_only_the_pools_of_control_planes() -> None:
    names = ("all", "control-plane", "worker", "a", "b")
    tainted = {name: {"taints": [{"key": name, "effect": "NoSchedule"}]} for name in names}
    hosts = [{"name": "cp", "role": "control-plane", "pools": ["a"]}, {"name": "w", "pools": ["b"]}]
    keys = {key for key, _ in controllers.configured_taints(spec(pools=tainted, hosts=hosts))}
    assert keys == {CONTROL_PLANE, "all", "control-plane", "a"}


def test_a_kubelets_file_gives_back_the_machines_own_marks() -> None:
    own, pooled = {"a": "1", "b": "", "t:NoSchedule": "x"}, {"b": "2", "c": "", "t:NoSchedule": "y"}
    text = pool_marks.comment(pooled, own) + "the rest\n"
    assert pool_marks.without_pools(own | pooled, text) == (own, pooled.keys())
