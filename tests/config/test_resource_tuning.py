"""`tuneResources`: what it changes in a new cluster, and that no other cluster changes without it."""

from __future__ import annotations

import itertools
from typing import Any

import pytest

from kubeboot.base import yaml_text
from kubeboot.components.control_plane import static_pod_edits
from kubeboot.components.load_balancer import haproxy
from kubeboot.config import existing_cluster, memory, new_cluster
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.objects import configmaps
from tests.fakes.addons import addon_objects
from tests.fakes.typed import read, type_init
from tests.fakes.world import World

NODE = NodeSettings("cp-1", "192.0.2.11", "control_plane")
NETWORK = ("kube-proxy", "flannel", "coredns", "kube-network-policies")
CONTROL_PLANE = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler")


def containers(spec: ClusterSpec) -> dict[str, Any]:
    pods = (*static_pod_edits.configured_pods(spec, NODE), haproxy.pod(spec, NODE, ""))
    return {pod.name: yaml_text.load(pod.render(""))["spec"]["containers"][0] for pod in pods}


def readiness_periods(spec: ClusterSpec) -> dict[str, int]:
    probes = {name: container.get("readinessProbe") for name, container in containers(spec).items()}
    return {name: probe["periodSeconds"] for name, probe in probes.items() if probe}


def test_a_new_cluster_probes_every_second_only_during_a_start() -> None:
    spec = new_cluster.with_defaults(ClusterSpec())
    startup = {name: container["startupProbe"] for name, container in containers(spec).items()}
    assert readiness_periods(spec) == {"etcd": 5, "kube-apiserver": 5}
    assert {probe["periodSeconds"] for probe in startup.values()} == {1}
    assert startup["kube-scheduler"]["httpGet"]["path"] == "/readyz"


def test_existing_clusters_and_the_kubeadm_profile_keep_their_probes() -> None:
    earlier = ClusterSpec(profile="default", save_memory=True)
    for spec in (
        existing_cluster.apply_changes(earlier, ClusterSpec()),
        existing_cluster.joining_spec(earlier, ClusterSpec()),
        new_cluster.with_defaults(ClusterSpec(profile="kubeadm")),
    ):
        assert list(readiness_periods(spec).values()) == [1] * 4
        assert configmaps.cluster_document(spec, "a:1")["tuneResources"] is False


@pytest.mark.parametrize(("tunes", "expected"), [(True, ["50m", "50m"]), (False, [None, "100m"])])
def test_kube_proxy_gets_a_part_of_the_request_of_flannel(tunes: bool, expected: list[str]) -> None:
    objects = (obj for name in NETWORK[:2] for obj in addon_objects(name, ClusterSpec(tune_resources=tunes)))
    found = (
        obj["spec"]["template"]["spec"]["containers"][0] for obj in objects if obj["kind"] == "DaemonSet"
    )
    assert [each.get("resources", {}).get("requests", {}).get("cpu") for each in found] == expected


def test_a_patch_finds_the_probe_that_it_changes() -> None:
    patch = "{spec: {containers: [{name: kube-scheduler, readinessProbe: {periodSeconds: 7}}]}}"
    spec = read(f"patches: {{inline: [{{target: kube-scheduler, patch: '{patch}'}}]}}").spec
    probe = containers(new_cluster.with_defaults(spec))["kube-scheduler"]["readinessProbe"]
    assert (probe["httpGet"]["path"], probe["periodSeconds"]) == ("/readyz", 7)


@pytest.mark.parametrize(("saves", "tunes"), list(itertools.product((False, True), repeat=2)))
def test_all_heaps_are_smaller_only_with_both_settings(saves: bool, tunes: bool) -> None:
    spec, roles = ClusterSpec(save_memory=saves, tune_resources=tunes), ("control_plane", "worker")
    programs = containers(spec) | {name: addon_objects(name, spec) for name in NETWORK}
    programs |= {role: memory.service_variables(spec, role) for role in (*roles, "load_balancer")}
    expected = {*CONTROL_PLANE, *NETWORK, *roles} if tunes else {"kube-apiserver"}
    assert {name for name, each in programs.items() if "GOGC" in str(each)} == (expected if saves else set())
    assert ("thp:never" in str(programs["haproxy"])) == bool(saves and tunes)


@pytest.mark.sim
@pytest.mark.slow
def test_the_setting_is_stored_and_can_be_turned_on_later() -> None:
    world = World("cp-1")
    for setting in ("false", "true"):
        type_init(world, f"tuneResources: {setting}")
        assert type_init(world).changed == 0
        unit = world.host.files["/etc/systemd/system/containerd.service"].data
        assert (b"GOGC=50" in unit) == (setting == "true")
