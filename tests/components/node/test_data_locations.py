"""A run that would orphan running containers or data is refused before it changes anything."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.config import containerd
from kubeboot.host.model import Process
from tests.every import every
from tests.fakes.commands import INIT, after, go
from tests.fakes.drift import look
from tests.fakes.world import World

pytestmark = pytest.mark.sim

MANIFESTS = "/etc/kubernetes/manifests"
ROOT = (containerd.CONFIG, "version = 3", "version = 3\nroot = '/data'")
MOVES = (
    ROOT,
    (containerd.CONFIG, "version = 3", 'version = 3\r\nstate="/data/"\r'),
    (containerd.CONFIG, "version = 3", "version = 3\nroot = '/data'\nnot TOML"),
    (containerd.CONFIG, "imports = [", "imports = ['mine.toml', "),
    ("/etc/systemd/system/containerd.service", "bin/containerd", "bin/containerd --root /data"),
    ("/etc/systemd/system/kubelet.service.d/10-kubeadm.conf", "--config=", "--root-dir=/data --config="),
    (f"{MANIFESTS}/etcd.yaml", "/var/lib/etcd", "/data"),
    (f"{MANIFESTS}/etcd.yaml", 'path: "/var/lib/etcd"', "path: /data"),
    (f"{MANIFESTS}/kube-apiserver.yaml", "--allow-privileged=true", "--encryption-provider-config=/data"),
)


def edited(path: str, old: str, new: str) -> World:
    world = after(INIT)()
    file = world.host.files[path]
    assert old.encode() in file.data
    world.host.files[path] = dataclasses.replace(file, data=file.data.replace(old.encode(), new.encode()))
    world.host.process_table[4000] = Process(4000, "containerd-shim", "/system.slice/containerd.service", ())
    world.host.write("/etc/containerd/mine.toml", b"root = '/data'\n")
    for directory in ("/data/member", "/data/pods/1"):
        world.host.mkdir(directory)
    return world


@every(("path", "old", "new"), MOVES)
def test_a_moved_location_blocks_the_whole_machine(path: str, old: str, new: str) -> None:
    world = edited(path, old, new)
    assert look(world, INIT.steps)["trees/in-use"].state == "blocked"
    outcome = go(INIT.steps, world)
    (error,) = outcome.failures
    assert (error.reason, outcome.changed) == ("KB_DATA_LOCATION", 0)
    assert error.message.startswith(path) and "to /data, and" in error.message


def test_the_run_succeeds_once_the_setting_is_in_a_drop_in() -> None:
    world = edited(*ROOT)
    world.host.write(f"{containerd.DROP_IN_DIR}/50-local.toml", b'root = "/data/"\n')
    assert go(INIT.steps, world).failures == ()
    assert b"/data" not in world.host.files[containerd.CONFIG].data


def test_without_running_containers_nothing_is_orphaned() -> None:
    world = edited(*ROOT)
    del world.host.process_table[4000]
    assert go(INIT.steps, world).failures == ()
