"""Running a machine's setup command again recreates the files that a power loss has damaged."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable

import pytest

from kubeboot.base import errors
from kubeboot.components.load_balancer import haproxy
from kubeboot.engine import scheduler
from kubeboot.steps.files import EnsureFile
from kubeboot.steps.restarts import API_SERVER
from tests.fakes import races
from tests.fakes.entries import File
from tests.fakes.pictures import differing, essence
from tests.fakes.typed import type_init, type_join
from tests.fakes.world import World
from tests.operations.setup.test_existing_cluster import a_cluster, a_member

pytestmark = pytest.mark.sim

SETTINGS = """
networking: {podSubnet: 10.50.0.0/16, serviceSubnet: 10.97.0.0/16, dnsDomain: prod.example}
etcd: {dataDir: /var/lib/etcd-ssd}
"""
MADE_BY_KUBEBOOT = (
    "/etc/containerd/", "/etc/kubernetes/", "/etc/modules-load.d/", "/etc/sysctl.d/", "/etc/systemd/",
    "/opt/cni/bin/", "/usr/local/", "/var/lib/kubelet/config", "/var/lib/kubelet/kubeadm",
    "/var/lib/kubelet/pki/",
)  # fmt: skip
ONLY_COPIES = ("encryption.yaml", "ca.key", "sa.key", "kubeboot-config.yaml", "bin/theirs")
"""Files whose content cannot be recreated from anything else on the machine."""
LEFT: dict[str, Callable[[bytes], bytes]] = {
    "nothing": lambda data: b"",
    "zeros": lambda data: bytes(len(data)),
    "the first half": lambda data: data[: len(data) // 2],
}


def lose(world: World, left: Callable[[bytes], bytes]) -> None:
    for path, file in world.host.files.items():
        if path.startswith(MADE_BY_KUBEBOOT) and not path.endswith(ONLY_COPIES):
            world.host.files[path] = dataclasses.replace(file, data=left(file.data))
    world.turn()


@pytest.mark.slow
@pytest.mark.parametrize("left", LEFT)
@pytest.mark.parametrize(("make", "again"), [(lambda: a_cluster(SETTINGS), type_init), (a_member, type_join)])
def test_all_reproducible_files_are_recreated(
    make: Callable[[], World], again: Callable[[World], object], left: str
) -> None:
    world = make()
    before = essence(world)
    lose(world, LEFT[left])
    again(world)
    world.host.systemd.units.pop(haproxy.SERVICE, None)  # The fake leaves a oneshot service active.
    different = differing(before, essence(world))
    different.pop("objects", None)  # a worker's second request for a certificate
    assert different == {}


def test_steps_that_restart_the_same_pod_would_race_without_their_semaphore(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = a_cluster()
    monkeypatch.delattr(EnsureFile, "needed_semaphores")
    monkeypatch.setattr(scheduler, "MAX_RUNNING", 1)  # no steps overlap, so the run itself is correct
    lose(world, LEFT["the first half"])
    type_init(world)
    both_write = [each for each in races.take_conflicts() if each.count("changes it") == 2]
    assert [each.partition(":")[0] for each in both_write] == [API_SERVER] * 3


def test_a_node_keeps_its_name_when_its_certificate_is_empty() -> None:
    world = a_cluster("node: {name: first}")
    [path] = [path for path in world.host.files if path.endswith("kubelet-client-kubeboot.pem")]
    world.host.files[path] = dataclasses.replace(world.host.files[path], data=b"")
    type_init(world)
    assert [node["metadata"]["name"] for node in world.api.list("v1", "Node")] == ["first"]


@pytest.mark.parametrize("description", [None, File(b"")], ids=["none", "empty"])
def test_a_cluster_whose_settings_are_lost_is_not_recreated_with_other_settings(
    description: File | None,
) -> None:
    world = a_cluster(SETTINGS)
    lose(world, LEFT["nothing"])
    del world.host.files["/etc/kubernetes/kubeboot-config.yaml"]
    if description is not None:
        world.host.files["/etc/kubernetes/kubeboot-config.yaml"] = description
    with pytest.raises(errors.KubebootError) as caught:
        type_init(world)
    assert caught.value.reason == "KB_CLUSTER_CONFIG"
