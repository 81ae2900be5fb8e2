"""A run that would orphan running containers or data is refused before it changes anything."""

from __future__ import annotations

import dataclasses
import re

import pytest

from kubeboot.config import containerd
from kubeboot.host.model import Process
from tests.every import every
from tests.fakes.commands import INIT, after, go
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.distributions import provides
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


DATABASE = "io.containerd.metadata.v1.bolt"
UNIT = "/etc/systemd/system/containerd.service"
USERS = {
    "Docker's unit": lambda host: host.write("/etc/systemd/system/docker.service", b"[Service]\n"),
    "dockerd": provides("dockerd"),
}


def idle(path: str, old: str, new: str, root: str = "/data") -> World:
    world = edited(path, old, new)
    del world.host.process_table[4000]
    world.host.mkdir(f"{root}/{DATABASE}")
    world.host.write(f"{root}/{DATABASE}/meta.db", b"images")
    return world


@pytest.mark.parametrize("user", USERS)
@every(
    ("path", "old", "new"),
    (ROOT, *MOVES[2:5], (UNIT, "bin/containerd", "bin/containerd --config /etc/containerd/mine.toml")),
)
def test_dockers_images_are_not_hidden_while_no_container_runs(
    path: str, old: str, new: str, user: str
) -> None:
    world = idle(path, old, new)
    USERS[user](world.host)
    outcome = go(INIT.steps, world)
    (error,) = outcome.failures
    assert (error.reason, outcome.changed) == ("KB_DATA_LOCATION", 0)
    assert "in /data would be hidden from Docker" in error.message


def test_a_store_that_no_other_software_uses_is_not_protected() -> None:
    assert go(INIT.steps, idle(*ROOT)).failures == ()


@pytest.mark.parametrize("move", [ROOT, MOVES[1]], ids=["a root without a database", "the state"])
def test_docker_does_not_block_a_change_that_hides_nothing(move: tuple[str, str, str]) -> None:
    world = idle(*move, root=containerd.DATA_DIR)
    provides("dockerd")(world.host)
    assert go(INIT.steps, world).failures == ()


@pytest.mark.slow
def test_init_keeps_dockers_moved_store_once_the_hint_is_followed() -> None:
    centre = DataCentre()
    machine, setting = centre["cp-1"], b'root = "/mnt/data"\n'
    provides("dockerd")(machine)
    for directory in (containerd.DROP_IN_DIR, f"/mnt/data/{DATABASE}"):
        machine.mkdir(directory)
    machine.write(f"/mnt/data/{DATABASE}/meta.db", b"images")
    machine.write(containerd.CONFIG, setting)
    refused = centre.run("init --single", on="cp-1")
    assert "KB_DATA_LOCATION" in refused.text and machine.read(containerd.CONFIG) == setting
    (drop_in,) = re.findall(r"copy the setting into (\S+),", refused.text)
    machine.write(drop_in, setting)
    centre.run("init --single", on="cp-1").require_success()
    assert machine.read(drop_in) == setting
