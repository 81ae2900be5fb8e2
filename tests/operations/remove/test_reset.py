"""A reset of an in-memory machine restores everything, tries every undo, and keeps others' resources."""

from __future__ import annotations

import dataclasses

import pytest

from kubeboot.base import errors
from kubeboot.components.load_balancer import keepalived
from kubeboot.components.node import cleanup
from kubeboot.components.other_software import scope as reset_scope
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, LoadBalancer, VirtualIp
from kubeboot.engine import journal
from kubeboot.engine import undo as engine_undo
from kubeboot.engine.events import Event, StepFinished
from kubeboot.engine.journal import Journal
from kubeboot.engine.scheduler import HostContext, Outcome, run
from kubeboot.engine.step import Drift, Ok, Step, Target
from kubeboot.engine.undo import (
    DeleteObject,
    EmptyTree,
    RemoveImage,
    RemoveOthers,
    RemovePath,
    RemoveTree,
    RestoreFile,
    RestoreLink,
    RestoreMode,
    RestoreSysctl,
    RestoreUnit,
    Undo,
    Unmount,
)
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed
from kubeboot.host.model import Container, IptablesTable, Link, Mount, Process
from kubeboot.kube.clients.api import NoApi
from kubeboot.plans import leave
from kubeboot.steps import files
from kubeboot.steps import undo as undo_steps
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges

pytestmark = pytest.mark.sim

EVERY: tuple[Undo, ...] = (
    RemovePath("/etc/a"),
    RestoreFile("/etc/b", "0" * 64, 0o600, "root:root"),
    RestoreLink("/etc/c", "b"),
    RestoreMode("/etc/d", 0o640, "root:root"),
    RemoveTree("/var/lib/e"),
    EmptyTree("/var/lib/f"),
    RemoveOthers("/var/lib/f", ("theirs",)),
    RestoreUnit("g.service", active=True, enabled=False),
    RestoreSysctl("net.ipv4.ip_forward", "0"),
    Unmount("/sys/fs/bpf"),
    RemoveImage("h:1"),
    DeleteObject("v1", "Node", "i"),
)


def journalled(host: FakeHost, *changes: Undo) -> None:
    journal = Journal(host)
    journal.begin("test")
    for number, change in enumerate(changes):
        journal.record_undo(f"step/{number}", (change,))


def go(host: FakeHost) -> tuple[Outcome, list[str]]:
    plan = leave.plan_reset("cp-1", reset_scope.read(host))
    events: list[Event] = []

    class Nothing:
        def record_undo(self, step: str, changes: tuple[Undo, ...]) -> None:
            assert changes == ()

    outcome = run(plan, {"cp-1": HostContext(Target(host, NoApi()), Nothing())}, events.append)
    return outcome, [f"{e.step} {e.state}" for e in events if isinstance(e, StepFinished)]


@pytest.mark.parametrize("undo", EVERY, ids=lambda u: type(u).__name__)
def test_every_undo_survives_the_journal_and_can_be_described(undo: Undo) -> None:
    assert engine_undo.decode(engine_undo.encode(undo)) == undo
    assert engine_undo.subject(undo)
    assert undo_steps.describe(undo)


def test_an_unknown_undo_is_refused() -> None:
    with pytest.raises(ValueError, match="unknown undo"):
        engine_undo.decode({"undo": "FormatDisk"})


def test_reset_restores_the_previous_state_and_removes_the_journal() -> None:
    host = FakeHost()
    host.write("/etc/old", b"before", 0o640)
    before = host.snapshot()
    digest = host.sha256("/etc/old") or ""
    journalled(host, RestoreFile("/etc/old", digest, 0o640, "root:root"), RemovePath("/etc/new"))
    host.write("/etc/old", b"after", 0o600)
    host.write("/etc/new", b"new")
    outcome, _ = go(host)
    assert outcome.failures == ()
    assert host.snapshot() == before


@pytest.mark.parametrize(("saved", "said"), [(None, "missing"), (b"old conf", "damaged")])
def test_a_missing_or_damaged_saved_file_is_reported_with_a_hint_and_nothing_is_written(
    saved: bytes | None, said: str
) -> None:
    host = FakeHost()
    host.write("/etc/old", b"old config")
    digest = host.sha256("/etc/old") or ""
    journalled(host, RestoreFile("/etc/old", digest, 0o644, "root:root"))
    host.write("/etc/old", b"ours")
    host.remove(f"{journal.SAVED_FILES_DIR}/{digest}")
    if saved is not None:
        host.write(f"{journal.SAVED_FILES_DIR}/{digest}", saved)
    with pytest.raises(errors.KubebootError, match=f"is {said}") as caught:
        undo_steps.undo_change(RestoreFile("/etc/old", digest, 0o644, "root:root"), Target(host, NoApi()))
    assert f"sed -i /{digest}/d /var/lib/kubeboot/journal.jsonl" in (caught.value.hint or "")
    assert host.read("/etc/old") == b"ours"


def test_kubelet_state_is_removed_and_a_preexisting_file_is_kept() -> None:
    host = FakeHost()
    host.write("/var/lib/kubelet/config.yaml.d/00-site.conf", b"maxPods: 50\n")
    before = host.snapshot()
    journalled(host, *files.undo_tree(Target(host, NoApi()).view, "/var/lib/kubelet"))
    host.write("/var/lib/kubelet/cpu_manager_state", b'{"policyName":"none"}')
    host.write("/var/lib/kubelet/pods/1/volumes/secret", b"s")
    outcome, _ = go(host)
    assert outcome.failures == ()
    assert host.snapshot() == before


def test_kubelet_state_is_never_kept_as_a_preexisting_file() -> None:
    host = FakeHost()
    host.write("/var/lib/kubelet/theirs", b"")
    host.write("/var/lib/kubelet/cpu_manager_state", b"{}")
    found = files.undo_tree(Target(host, NoApi()).view, "/var/lib/kubelet")
    assert found[0] == RemoveOthers("/var/lib/kubelet", ("theirs",))


def test_a_second_reset_has_nothing_to_do() -> None:
    host = FakeHost()
    journalled(host, RemovePath("/etc/new"))
    go(host)
    assert leave.plan_reset("cp-1", reset_scope.read(host)).steps == ()


def test_a_dedicated_etcd_disk_is_emptied_except_for_lost_and_found() -> None:
    host = FakeHost()
    host.mkdir("/var/lib/etcd/lost+found")
    before = host.snapshot()
    journalled(host, *files.undo_tree(Target(host, NoApi()).view, "/var/lib/etcd"))
    host.write("/var/lib/etcd/member/wal/0.wal", b"log")
    outcome, _ = go(host)
    assert outcome.failures == ()
    assert host.snapshot() == before


def test_the_journal_may_be_on_a_dedicated_disk() -> None:
    host = FakeHost()
    host.mkdir("/var/lib/kubeboot", 0o755)
    host.mkdir("/var/lib/kubeboot/lost+found")
    host.mount_table = [Mount("/dev/sdb", "/var/lib/kubeboot", "ext4")]
    before = host.snapshot()
    journalled(host, RemovePath("/etc/new"))
    host.write("/etc/new", b"new")
    outcome, _ = go(host)
    assert outcome.failures == ()
    assert host.snapshot() == before
    assert leave.plan_reset("cp-1", reset_scope.read(host), leave.has_kubeboot_files(host)).steps == ()


def test_a_failed_undo_does_not_stop_the_others_and_the_journal_is_kept() -> None:
    host = FakeHost()
    journalled(host, RemovePath("/etc/first"), RemovePath("/etc/second"))
    host.write("/etc/first", b"")
    host.write("/etc/second", b"")
    host.fail_at("/etc/second", errors.KubebootError("busy"))
    outcome, states = go(host)
    assert [f.message for f in outcome.failures] == ["busy"]
    assert host.stat("/etc/first") is None
    assert "reset/journal skipped" in states
    assert journal.read_undos(host) != ()


def test_the_sweep_removes_only_the_resources_of_the_cluster() -> None:
    host = FakeHost()
    host.mount_table = [
        Mount("tmpfs", "/var/lib/kubelet/pods/x", "tmpfs"),
        Mount("/dev/sdb", "/data", "ext4"),
    ]
    host.link_table = {name: Link(name) for name in ("cni0", "flannel.1", "eth0")}
    host.nft = [("ip", "kube-proxy"), ("ip6", "cni_hostport"), ("inet", "firewall")]
    own = IptablesTable("iptables-nft", "nat", ("MINE",), ("PREROUTING -j MINE", "MINE -j RETURN"))
    leads = ("PREROUTING -m addrtype --dst-type LOCAL -j CNI-HOSTPORT-DNAT", "CNI-HOSTPORT-DNAT -j CNI-DN-1")
    host.iptables_tables = [
        dataclasses.replace(own, chains=("MINE", "CNI-HOSTPORT-DNAT", "CNI-DN-1"), rules=(*own.rules, *leads))
    ]
    host.mkdir("/sys/fs/cgroup/cpuset/kubepods.slice/pod1")
    do = Target(host, NoApi())
    for step in cleanup.steps("cp-1"):
        if step.check(do.view, Values()) != Ok():
            step.apply(do, Values())
        assert step.check(do.view, Values()) == Ok()
    assert host.listdir("/sys/fs/cgroup/cpuset") == ()
    assert [m.point for m in host.mounts()] == ["/data"]
    assert [link.name for link in host.links()] == ["eth0"]
    assert host.nft_tables() == (("inet", "firewall"),)
    assert host.iptables() == (own,)


def pods(host: FakeHost, *names: str) -> None:
    host.write("/etc/systemd/system/containerd.service", b"[Service]\nExecStart=/bin/true\n")
    host.daemon_reload()
    host.start("containerd.service")
    host.container_table = {n: Container(n, "pause", pod=n, sandbox=n == "sandbox") for n in names}


def sweeping(step_id: str) -> Step:
    return next(step for step in cleanup.steps("cp-1") if step.id == step_id)


@pytest.mark.parametrize("error", [CommandFailed("ttrpc: closed"), errors.TimedOut("no end")])
def test_all_pod_containers_are_removed_even_if_a_shim_dies_meanwhile(error: Exception) -> None:
    host = FakeHost()
    pods(host, "sandbox", "a", "b")
    host.fail_at("a", error, after=True)
    step = sweeping("sweep/pods")
    step.apply(Target(host, NoApi()), Values())
    assert host.container_table == {}


def test_a_shim_that_hangs_is_killed_so_that_its_sandbox_can_be_removed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    host = FakeHost()
    pods(host, "sandbox", "a")
    for pid, sandbox in ((7, "sandbox"), (8, "another")):
        command = ("/usr/bin/containerd-shim-runc-v2", "-namespace", "k8s.io", "-id", sandbox)
        host.process_table[pid] = Process(pid, "containerd-shim", "", command)
    remove = host.remove_container

    def remove_unless_the_shim_hangs(id: str) -> None:
        if 7 in host.process_table:
            raise errors.TimedOut("ctr did not finish")
        remove(id)

    monkeypatch.setattr(host, "remove_container", remove_unless_the_shim_hangs)
    sweeping("sweep/pods").apply(Target(host, NoApi()), Values())
    assert host.container_table == {} and 8 in host.process_table


def test_an_orphaned_shim_is_killed_and_a_shim_of_another_namespace_is_kept() -> None:
    host = FakeHost()
    ours = ("/usr/local/bin/containerd-shim-runc-v2", "-namespace", "k8s.io", "-id", "x")
    theirs = ("/usr/bin/containerd-shim-runc-v2", "-namespace", "moby", "-id", "y")
    host.process_table |= {
        7: Process(7, "containerd-shim", "", ours),
        8: Process(8, "containerd-shim", "", theirs),
    }
    do = Target(host, NoApi())
    step = sweeping("sweep/shims")
    assert step.check(do.view, Values()) == Drift("stop 1 containerd-shim processes", "remove")
    step.apply(do, Values())
    assert step.check(do.view, Values()) == Ok()
    assert 8 in host.process_table


def test_the_virtual_ip_and_its_keepalived_are_removed_and_others_are_kept() -> None:
    host, node = FakeHost(), NodeSettings("cp-1", "192.0.2.11", "control_plane", interface="eth1")
    balancer = LoadBalancer(virtual_ip=VirtualIp(address="192.0.2.100"))
    host.write(keepalived.CONFIG, keepalived.config(ClusterSpec(load_balancer=balancer), node).encode())
    addresses = ("192.0.2.11/24", "192.0.2.100/32", "192.0.2.101/32")
    host.link_table["eth1"] = Link("eth1", addresses=addresses)
    ours = ("keepalived", f"--use-file={keepalived.CONFIG}")
    host.process_table |= {7: Process(7, "keepalived", "", ours), 8: Process(8, "keepalived")}
    do, step = Target(host, NoApi()), sweeping("sweep/virtual-ip")
    assert step.check(do.view, Values()) == Drift("release 192.0.2.100", "remove")
    step.apply(do, Values())
    assert step.check(do.view, Values()) == Ok()
    assert host.link_table["eth1"].addresses == ("192.0.2.11/24", "192.0.2.101/32")
    assert 8 in host.process_table and 7 not in host.process_table


def test_a_container_that_cannot_be_removed_is_reported_and_the_others_are_removed() -> None:
    host = FakeHost()
    pods(host, "sandbox", "a", "b")
    host.fail_at("a", CommandFailed("device busy"))
    with pytest.raises(CommandFailed, match="device busy"):
        sweeping("sweep/pods").apply(Target(host, NoApi()), Values())
    assert set(host.container_table) == {"a"}


def test_a_directory_is_cleared_only_if_it_was_missing_or_empty_before() -> None:
    host = FakeHost()
    host.mkdir("/var/lib/empty")
    host.mkdir("/var/lib/full")
    host.write("/var/lib/full/theirs", b"")
    see = Target(host, NoApi()).view
    assert files.undo_tree(see, "/var/lib/none") == (RemoveTree("/var/lib/none"),)
    modes = {path: RestoreMode(path, 0o755, "0:0") for path in ("/var/lib/empty", "/var/lib/full")}
    assert files.undo_tree(see, "/var/lib/empty") == (EmptyTree("/var/lib/empty"), modes["/var/lib/empty"])
    assert files.undo_tree(see, "/var/lib/full") == (modes["/var/lib/full"],)


def test_a_data_directory_step_meets_the_step_contract() -> None:
    converges(files.data_dir_steps("cp-1", ("/var/lib/cni",))[0], FakeHost())


def test_containers_are_listed_only_if_containerd_is_running() -> None:
    host = FakeHost()
    host.container_table = {"1": Container("1", "pause", pod="p", sandbox=True)}
    assert cleanup.steps("cp-1")[1].check(Target(host, NoApi()).view, Values()) == Ok()
