"""A reset keeps what other software currently owns or uses, and skips the undo of anything removed."""

from __future__ import annotations

import functools
import random
from collections.abc import Callable
from unittest import mock

import pytest

from kubeboot.base import timeouts
from kubeboot.cluster.options import ResetOptions, ResetResult
from kubeboot.components.network import cni_config
from kubeboot.components.other_software import scope
from kubeboot.components.other_software.claims import is_below, narrow
from kubeboot.components.runtime.containerd import UNIT_FILE
from kubeboot.config.containerd import CONFIG, DATA_DIR, RUN_DIR, UNIT
from kubeboot.engine import journal
from kubeboot.engine.events import Event, Notice
from kubeboot.engine.step import Target
from kubeboot.engine.undo import EmptyTree, RemovePath, RemoveTree
from kubeboot.host.api import CommandFailed
from kubeboot.host.model import Link, Mount, Process, Unit
from kubeboot.kube.clients.api import NoApi
from kubeboot.operations.remove import reset
from kubeboot.operations.remove.leave_cluster import LeavePlan
from kubeboot.steps.undo import undo_change
from tests.every import every
from tests.fakes.host import FakeHost
from tests.fakes.typed import SCALE, type_init
from tests.fakes.world import State, World
from tests.preflight import seeds

pytestmark = [pytest.mark.sim, pytest.mark.slow]

VENDOR_UNIT = f"/usr/lib/systemd/system/{UNIT}"
FORWARDING = "net.ipv4.ip_forward"
Probe = Callable[[], object]
"""A function that reads the state that a program depends on."""


class EmptyWorld(World):
    def furnish(self) -> None:
        """Install nothing: the machine has no container software."""


def install(host: FakeHost, package: str, path: str, data: bytes = b"packaged", suffix: str = "") -> None:
    host.packaged[path] = (package, data)
    host.write(path + suffix, data)


@functools.cache
def _initialized(had_containerd: bool) -> State:
    world = EmptyWorld("cp-1")
    if had_containerd:
        install(world.host, "containerd", VENDOR_UNIT)
        install(world.host, "containerd", CONFIG, b"old")
        world.host.enable(UNIT)
        world.host.start(UNIT)
    type_init(world)
    return world.save()


def machine(*, had_containerd: bool = False) -> FakeHost:
    world = EmptyWorld("cp-1")
    world.restore(_initialized(had_containerd))
    return world.host


def run_reset(host: FakeHost, events: list[Event] | None = None, *, dry_run: bool = False) -> ResetResult:
    with (
        mock.patch.multiple(
            reset,
            LocalView=lambda **_: host,
            LocalHost=lambda *_: host,
            plan_leaving=lambda _, force: LeavePlan(),
        ),
        timeouts.scaled_by(SCALE),
    ):
        result = reset.reset(ResetOptions(dry_run), ([] if events is None else events).append)
    assert result.failures == ()
    return result


def add_files(host: FakeHost, *paths: str, data: bytes = b"theirs") -> Probe:
    for path in paths:
        host.write(path, data)
    return lambda: [host.read(path) for path in paths]


def add_container(host: FakeHost, namespace: str = "buildkit") -> Probe:
    pid = 9000 + len(host.namespaces)
    host.namespaces += (namespace,)
    host.process_table[pid] = Process(pid, "containerd-shim", cmdline=("shim", "-namespace", namespace))
    root = Mount("overlay", f"{RUN_DIR}/io.containerd.runtime.v2.task/{namespace}/1/rootfs", "overlay")
    host.mount_table.append(root)
    data = add_files(host, f"{DATA_DIR}/{namespace}")
    needed = (UNIT_FILE, CONFIG, "/etc/cni/net.d", "/usr/local/bin/containerd", "/usr/local/bin/runc")
    return lambda: (
        (host.unit(UNIT).pid, host.unit(UNIT).enabled, host.stats(needed)),
        (pid in host.process_table, root in host.mount_table, data()),
    )


def add_docker(host: FakeHost) -> Probe:
    install(host, "docker.io", "/usr/lib/systemd/system/docker.service")
    host.start("docker.service")
    return lambda: (host.unit(UNIT).active, host.unit("docker.service").active, host.sysctl(FORWARDING))


def add_network(path: str, name: str, host: FakeHost) -> Probe:
    state = (f"/var/lib/cni/networks/{name}/10.88.0.2", f"/var/lib/cni/results/{name}-1-eth0")
    files = add_files(host, f"/etc/cni/net.d/{path}", *state, data=f'{{"name": "{name}"}}'.encode())
    table = ("ip", "cni_hostport")
    host.nft.append(table)
    return lambda: (files(), host.stat("/opt/cni/bin/bridge"), host.sysctl(FORWARDING), table in host.nft)


def add_tunnel(host: FakeHost) -> Probe:
    host.link_table["wg0"] = Link("wg0", "wireguard", addresses=("10.8.0.1/24",))
    return lambda: host.sysctl(FORWARDING)


def add_sysctl(host: FakeHost) -> Probe:
    host.write("/etc/sysctl.d/redis.conf", b"# kernel.panic = 10\nvm.overcommit_memory=1\n")
    return lambda: host.sysctl("vm.overcommit_memory")


def add_plugin_package(host: FakeHost) -> Probe:
    install(host, "cni-plugins", "/opt/cni/bin/portmap")
    return lambda: host.read("/opt/cni/bin/portmap")


LATER: dict[str, Callable[[FakeHost], Probe]] = {
    "Docker": add_docker,
    "namespace buildkit": add_container,
    "87-podman.conflist": functools.partial(add_network, "87-podman.conflist", "podman"),
    "nerdctl-web.conflist": functools.partial(add_network, "default/nerdctl-web.conflist", "web"),
    "99-own.conf": functools.partial(add_network, "99-own.conf", "own"),
    "/opt/cni/bin": lambda host: add_files(host, "/opt/cni/bin/dnsname"),
    "/run/netns/blue": lambda host: add_files(host, "/run/netns/blue"),
    "wg0": add_tunnel,
    "redis.conf": add_sysctl,
    "cni-plugins": add_plugin_package,
}
"""Software installed after kubeboot, keyed by the text with which the result must mention it."""
DRAW = random.Random(5)  # noqa: S311 - repeatable cases
COMBINATIONS = [*([name] for name in LATER), *(DRAW.sample([*LATER], 4) for _ in range(2))]


@every("names", COMBINATIONS)
def test_software_installed_later_is_kept_and_reported_while_the_cluster_is_removed(names: list[str]) -> None:
    host = machine()
    host.write("/etc/cni/net.d/00-multus.conf", b'{"type": "multus"}')
    probes = [LATER[name](host) for name in names]
    before = [probe() for probe in probes]
    result = run_reset(host)
    assert [probe() for probe in probes] == before
    assert [name for name in names if name not in " ".join(result.kept)] == []
    words = ("kube", "flannel", "multus", "etcd")
    assert [path for path in (*host.files, *host.symlinks) if any(word in path for word in words)] == []
    assert (host.containers(), host.images(), host.sysctl("kernel.panic")) == ((), (), "0")


def test_a_dry_run_reports_what_is_kept() -> None:
    host, events = machine(), list[Event]()
    assert scope.read(host) == scope.ResetScope(journal.read_undos(host))
    add_docker(host)
    run_reset(host, events, dry_run=True)
    assert any(
        isinstance(event, Notice) and "containerd is kept for Docker" in event.message for event in events
    )


def test_the_namespaces_of_an_unresponsive_containerd_are_found_on_disk() -> None:
    host = machine()
    host.mkdir(f"{DATA_DIR}/io.containerd.runtime.v2.task/default")
    with mock.patch.object(host, "containerd_namespaces", side_effect=CommandFailed("no answer")):
        assert scope.read(host).keeps_containerd
    host.stop(UNIT)
    assert scope.read(host).keeps_containerd


@every("suffix", ["", ".dpkg-dist", ".rpmnew"])
def test_a_later_containerd_package_takes_over_with_its_own_configuration(suffix: str) -> None:
    host = machine()
    install(host, "containerd", VENDOR_UNIT)
    install(host, "containerd", CONFIG, suffix=suffix)
    run_reset(host)
    assert (host.read(CONFIG), host.listdir("/etc/containerd")) == (b"packaged", ("config.toml",))
    assert (host.unit(UNIT).active, host.unit(UNIT).enabled, host.stat(UNIT_FILE)) == ("active", True, None)


@every(("suffix", "expected"), [("", b"new"), (".dpkg-dist", b"old")])
def test_a_saved_file_is_restored_only_over_the_file_that_kubeboot_wrote(
    suffix: str, expected: bytes
) -> None:
    host = machine(had_containerd=True)
    add_docker(host)
    install(host, "containerd", CONFIG, b"new", suffix)
    run_reset(host)
    assert (host.read(CONFIG), host.unit(UNIT).active, host.stat(UNIT_FILE)) == (expected, "active", None)


def test_a_saved_file_is_not_lost_when_containerd_must_keep_running() -> None:
    host = machine(had_containerd=True)
    probe = add_container(host)
    before = probe()
    run_reset(host)
    assert (probe(), host.read(f"{CONFIG}.before-kubeboot")) == (before, b"old")


def test_the_flannel_config_is_removed_from_a_directory_that_is_kept() -> None:
    host = FakeHost()
    add_files(host, cni_config.PATH, "/etc/cni/net.d/cni.lock")
    journal.Journal(host).record_undo("runtime/cni-flannel", (RemovePath("/opt/cni/bin/flannel"),))
    run_reset(host)
    assert host.listdir("/etc/cni/net.d") == ("cni.lock",)


def test_the_checks_of_doctor_mention_docker() -> None:
    stage = seeds.Stage(seeds.fit(), touched=True)
    add_docker(stage.host)
    assert [finding.level for finding in stage.findings() if finding.name == "Service-docker"] == ["warning"]


def test_with_cgroup_v1_the_pods_slice_is_only_emptied_if_other_containers_run() -> None:
    host = machine()
    host.mkdir("/sys/fs/cgroup/blkio")
    add_container(host)
    for name in ("kubepods.slice", "kubepods-burstable.slice"):
        host.systemd.units[name] = Unit(name, loaded=True, active="active")
    run_reset(host)
    assert host.active_units() == {UNIT, "kubepods.slice"}


def test_a_purged_package_needs_no_undo() -> None:
    host = machine(had_containerd=True)
    host.remove(VENDOR_UNIT)
    host.remove(CONFIG)
    run_reset(host)
    assert (host.stat(CONFIG), host.unit(UNIT).active, host.unit(UNIT).enabled) == (None, "inactive", False)


@every("seed", range(50))
def test_a_narrowed_undo_removes_exactly_what_is_not_claimed(seed: int) -> None:
    draw, host = random.Random(seed), FakeHost()  # noqa: S311 - repeatable cases
    paths = sorted({"/".join(("/top", *draw.choices(("a", "ab", "b"), k=3))) for _ in range(12)})
    add_files(host, *paths)
    claimed = {path.rsplit("/", draw.randrange(3))[0] for path in draw.sample(paths, 3)}
    for undo in narrow(draw.choice((RemoveTree, EmptyTree))("/top"), claimed):
        undo_change(undo, Target(host, NoApi()))
    assert [*filter(host.stat, paths)] == [
        path for path in paths if any(is_below(path, top) for top in claimed)
    ]
