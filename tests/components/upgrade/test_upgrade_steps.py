"""The steps that are specific to upgrades, on in-memory machines and clusters."""

from __future__ import annotations

import dataclasses
import hashlib
import signal
from collections.abc import Iterator
from typing import Any

import pytest

from kubeboot.artifacts.api import Binary
from kubeboot.base import yaml_text
from kubeboot.components.control_plane import api_server_pause
from kubeboot.components.control_plane.api_server_pause import (
    MANIFEST,
    PARKED,
    EndApiServer,
    EndStaticPods,
    Replaced,
)
from kubeboot.components.control_plane.static_pod import EnsureStaticPod, StaticPod
from kubeboot.components.etcd import etcd_version
from kubeboot.components.node import drain
from kubeboot.components.upgrade import upgrade_steps
from kubeboot.components.upgrade.kubelet_restart import RestartKubelet
from kubeboot.engine.last_working import STAGED_DIR, LastWorkingConfig
from kubeboot.engine.step import ConfiguredUnit, Drift, Ok, Target
from kubeboot.engine.values import Values
from kubeboot.host.model import Container, Image, Process, Unit
from kubeboot.kube.records import upgrade_record as records
from kubeboot.kube.records.upgrade_record import Upgrade
from kubeboot.steps.artifacts import EnsureBinary
from kubeboot.steps.change_record import RecordChange
from tests.fakes import cluster as clusters
from tests.fakes import pauses
from tests.fakes.api import FakeApi
from tests.fakes.entries import Dir, File
from tests.fakes.etcd import FakeEtcd, manifest, member
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource
from tests.fakes.step_contract import converges

pytestmark = pytest.mark.sim

CONFIG_MAP = {
    "apiVersion": "v1",
    "kind": "ConfigMap",
    "metadata": {"name": "kubeboot-config", "namespace": "kube-system"},
}
RECORD = Upgrade("v1.36.8", "v1.37.3", "alice@ws1", "2026-12-20T02:00:00+00:00")
OLD = b"an older kubelet" * (1 << 17)
ON: dict[str, Any] = {"id": "upgrade/x", "title": "", "on": "cp-1"}
STATIC_POD = "/kubepods.slice/kubepods-pod5aa96c6d65c174c983b188f0168a22d5.slice/cri-containerd-1.scope"
OTHER_POD = "/kubepods/burstable/pod9f1c2ab0-65c1-4c98-b188-f0168a22d51a/2"


@pytest.fixture(autouse=True)
def clock() -> Iterator[pauses.Pauses]:
    with pauses.skipped() as made:
        yield made


def digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def kubelet() -> Binary:
    return FakeSource().catalog().binary("kubelet")


def machine() -> FakeHost:
    """Return a machine with an older kubelet."""
    host = FakeHost()
    host.files["/usr/local/bin/kubelet"] = File(OLD, 0o755)
    return host


# The upgrade record in the cluster.


def test_the_upgrade_record_is_stored_on_the_kubeboot_config_map() -> None:
    api = FakeApi(CONFIG_MAP)
    step = RecordChange(record=RECORD, **ON)
    assert isinstance(step.check(clusters.on(api).view, Values()), Drift)
    step.apply(clusters.on(api), Values())
    assert step.check(clusters.on(api).view, Values()) == Ok() and Upgrade.read(api) == RECORD


@pytest.mark.parametrize("text", ["", "no JSON", "[1]", '{"source": "v1.36.8"}', '"x"'])
def test_a_malformed_annotation_is_not_an_upgrade_record(text: str) -> None:
    meta = {**CONFIG_MAP["metadata"], "annotations": {Upgrade.ANNOTATION: text}}  # type: ignore[dict-item]
    assert Upgrade.decode({**CONFIG_MAP, "metadata": meta}) is None


# Executables and images.


def test_the_old_and_new_executables_are_staged_without_replacing_the_one_in_use() -> None:
    host = machine()
    step = upgrade_steps.StageBinaries(binaries=(kubelet(),), source=FakeSource(), **ON)
    converges(step, host)
    assert set(host.listdir(STAGED_DIR)) == {digest(OLD), kubelet().sha256}
    assert host.files["/usr/local/bin/kubelet"].data == OLD
    host.files["/usr/local/bin/kubelet"] = File(b"".join(FakeSource().binary(kubelet())), 0o755)
    assert step.check(Target(host, FakeApi()).view, Values()) == Ok()


def test_only_the_executables_needed_for_a_rollback_remain() -> None:
    host = machine()
    upgrade_steps.StageBinaries(binaries=(kubelet(),), source=FakeSource(), **ON).apply(
        Target(host, FakeApi()), Values()
    )
    remove = upgrade_steps.RemoveStagedBinaries(kept=frozenset({digest(OLD)}), **ON)
    remove.apply(Target(host, FakeApi()), Values())
    assert host.listdir(STAGED_DIR) == (digest(OLD),)


def test_an_executable_that_does_not_work_is_rolled_back() -> None:
    host = machine()
    upgrade_steps.StageBinaries(binaries=(kubelet(),), source=FakeSource(), **ON).apply(
        Target(host, FakeApi()), Values()
    )
    host.systemd.units["kubelet.service"] = Unit(
        "kubelet.service", loaded=True, active="active", enabled=True
    )
    runs = ConfiguredUnit("kubelet.service", needs_restart=True)
    install = EnsureBinary(binary=kubelet(), source=FakeSource(), configures=runs, **ON)
    target, saved = Target(host, FakeApi()), LastWorkingConfig()
    saved.save(install, target.view, tuple(install.undo(target.view)))
    install.apply(target, Values())
    assert host.files[kubelet().path].data != OLD
    assert saved.restore(target).any and host.files[kubelet().path].data == OLD


def test_old_images_may_be_deleted_and_others_stay_pinned() -> None:
    host = FakeHost()
    names = ("registry.k8s.io/etcd:3.6.16-0", "registry.k8s.io/etcd:3.7.3-0", "example.org/own:1")
    host.image_table = {name: Image(name, "sha256:1", True) for name in names}
    step, target = (
        upgrade_steps.UnpinImages(images=("registry.k8s.io/etcd:3.7.3-0",), **ON),
        Target(host, FakeApi()),
    )
    assert step.check(target.view, Values()) == Drift(f"unpin {names[0]}", "change", no_impact=True)
    step.apply(target, Values())
    assert [image.name for image in host.images() if image.pinned] == [names[1], names[2]]


def test_the_installed_catalog_lists_the_machines_previous_images_and_executables() -> None:
    host, wanted = machine(), FakeSource().catalog()
    old = "registry.k8s.io/etcd:0.9"
    for name in (old, "registry.k8s.io/etcd:1.0", "registry.k8s.io/pause:1.0"):
        host.image_table[name] = Image(name, f"sha256:{name}", True)
    found = upgrade_steps.read_installed(host, "v1.36.8", wanted)
    assert (found.image("etcd").name, found.image("pause").name) == (old, "registry.k8s.io/pause:1.0")
    assert found.binary("kubelet").sha256 == digest(OLD) and found.kubernetes_version == "v1.36.8"


def test_an_image_left_by_an_earlier_upgrade_is_not_a_rollback_target() -> None:
    host, wanted = machine(), FakeSource().catalog()
    same, left = wanted.image("etcd").name, "registry.k8s.io/etcd:0.1"
    host.image_table = {left: Image(left, "sha256:1"), same: Image(same, "sha256:2", pinned=True)}
    assert upgrade_steps.read_installed(host, "v1.35.12", wanted).image("etcd").name == same
    host.container_table["etcd"] = Container("etcd", left, pid=7)
    assert upgrade_steps.read_installed(host, "v1.35.12", wanted).image("etcd").name == left


# Nodes.


def test_only_a_node_that_the_upgrade_cordoned_is_uncordoned() -> None:
    api = FakeApi(clusters.a_node())
    target, back = clusters.on(api), upgrade_steps.Uncordon(node="cp-1", version="v1.37.3", **ON)
    drain.Cordon(node="cp-1", **ON).apply(target, Values())
    assert back.check(target.view, Values()) == Ok()
    api.patch_merge("v1", "Node", "cp-1", {"spec": {"unschedulable": None}})
    drain.Cordon(node="cp-1", mark=records.CORDONED, **ON).apply(target, Values())
    assert isinstance(back.check(target.view, Values()), Drift)
    back.apply(target, Values())
    assert back.check(target.view, Values()) == Ok()
    assert not (api.get("v1", "Node", "cp-1") or {})["spec"].get("unschedulable")


def test_a_machine_that_was_off_stays_cordoned_until_it_has_the_new_version() -> None:
    """A failed drain or another upgrade does not uncordon the Node, but a rollback does."""
    node = clusters.a_node()
    node["status"]["nodeInfo"]["kubeletVersion"] = "v1.36.8"
    api = FakeApi(node)
    target, hold = clusters.on(api), upgrade_steps.HoldPods(node="cp-1", version="v1.37.3", **ON)
    converges(hold, FakeHost(), api=api)
    assert upgrade_steps.Uncordon(node="cp-1", version="v1.37.3", **ON).check(target.view, Values()) == Ok()
    assert isinstance(
        upgrade_steps.Uncordon(node="cp-1", version="v1.36.8", **ON).check(target.view, Values()), Drift
    )
    api.patch_merge("v1", "Node", "cp-1", {"status": {"nodeInfo": {"kubeletVersion": "v1.37.3"}}})
    upgrade_steps.Uncordon(node="cp-1", version="v1.37.3", **ON).apply(target, Values())
    assert not (api.get("v1", "Node", "cp-1") or {})["spec"].get("unschedulable")


def test_a_cordon_that_kubeboot_did_not_set_is_left_alone() -> None:
    api = FakeApi({**clusters.a_node(), "spec": {"unschedulable": True}})
    hold = upgrade_steps.HoldPods(node="cp-1", version="v1.37.3", **ON)
    assert hold.check(clusters.on(api).view, Values()) == Ok()


def daemon_set(name: str, updated: int, available: int, namespace: str = "kube-system") -> dict[str, Any]:
    status = {
        "observedGeneration": 2,
        "desiredNumberScheduled": 1,
        "updatedNumberScheduled": updated,
        "numberAvailable": available,
    }
    meta = {"name": name, "namespace": namespace, "generation": 2}
    return {"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": meta, "status": status}


def test_only_kubeboots_own_daemon_sets_are_waited_for() -> None:
    """With updateStrategy OnDelete, pods are replaced only when they are deleted, which may be never."""
    api = FakeApi(clusters.a_node(), daemon_set("kube-proxy", 0, 1), daemon_set("gpu-plugin", 0, 1))
    view, rolled_out = clusters.on(api).view, upgrade_steps.DaemonSetsRolledOut()
    assert rolled_out.unmet_reason(view, Values()) == "kube-system/kube-proxy: 0 of 1 pods are replaced"
    api.put(daemon_set("kube-proxy", 1, 1))
    api.put(daemon_set("kube-flannel-ds", 1, 1, "kube-flannel"))
    assert rolled_out.unmet_reason(view, Values()) is None
    assert upgrade_steps.describe_other_daemon_sets(api) == "kube-system/gpu-plugin: 0 of 1 pods are replaced"
    api.put(daemon_set("gpu-plugin", 1, 1))
    assert upgrade_steps.describe_other_daemon_sets(api) == ""


def daemon_pod(owner: str, ready: str) -> dict[str, Any]:
    meta = {
        "name": f"{owner}-1",
        "namespace": "kube-system",
        "ownerReferences": [{"kind": "DaemonSet", "name": owner, "controller": True}],
    }
    status = {"conditions": [{"type": "Ready", "status": ready}]}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": meta,
        "spec": {"nodeName": "cp-1"},
        "status": status,
    }


def test_a_node_does_not_wait_for_pods_of_foreign_daemon_sets() -> None:
    node = clusters.a_node()
    node["status"]["nodeInfo"]["kubeletVersion"] = "v1.37.3"
    api = FakeApi(node, daemon_pod("kube-proxy", "False"), daemon_pod("gpu-plugin", "False"))
    view, upgraded = clusters.on(api).view, upgrade_steps.NodeUpgraded("cp-1", version="v1.37.3")
    assert upgraded.unmet_reason(view, Values()) == "kube-system/kube-proxy-1 is not Ready"
    api.put(daemon_pod("kube-proxy", "True"))
    assert upgraded.unmet_reason(view, Values()) is None
    assert upgrade_steps.describe_other_pods(api, "cp-1") == "kube-system/gpu-plugin-1"


# Pausing an API server.


def etcd_pod(image: str) -> EnsureStaticPod:
    return EnsureStaticPod(pod=StaticPod("etcd", image, ("etcd",), 0, (), (), (), ()), **ON)


NEW = etcd_pod("etcd:2")


def write(host: FakeHost, step: EnsureStaticPod) -> None:
    step.apply(Target(host, FakeApi()), Values())


def running() -> FakeHost:
    host = FakeHost()
    host.files[MANIFEST] = File(b"the API server", 0o600)
    write(host, etcd_pod("etcd:1"))
    return host


def test_the_api_server_manifest_is_moved_away_during_a_replacement_and_restored_unchanged() -> None:
    host = running()
    target = Target(host, FakeApi())
    api_server_pause.StopApiServer(replaced=(NEW,), **ON).apply(target, Values())
    assert host.stat(MANIFEST) is None and host.read(PARKED) == b"the API server"
    resume = api_server_pause.ResumeApiServer(**ON)
    resume.apply(target, Values())
    assert host.read(MANIFEST) == b"the API server" and resume.check(target.view, Values()) == Ok()


def test_a_manifest_that_was_written_during_the_pause_is_kept() -> None:
    host = running()
    target = Target(host, FakeApi())
    api_server_pause.StopApiServer(replaced=(NEW,), **ON).apply(target, Values())
    host.files[MANIFEST] = File(b"a newer one", 0o600)
    api_server_pause.ResumeApiServer(**ON).apply(target, Values())
    assert host.read(MANIFEST) == b"a newer one" and host.stat(PARKED) is None


def test_the_api_server_is_not_paused_if_the_replacement_is_already_installed() -> None:
    host = running()
    write(host, NEW)
    step = api_server_pause.StopApiServer(replaced=(NEW,), **ON)
    assert step.check(Target(host, FakeApi()).view, Values()) == Ok()


def test_an_api_server_that_only_waits_for_watches_is_terminated(clock: pauses.Pauses) -> None:
    host = running()
    del host.files[MANIFEST]
    host.process_table = {
        70: Process(70, "kube-apiserver", STATIC_POD),
        80: Process(80, "kube-apiserver", OTHER_POD),
    }
    step = EndApiServer(address="10.0.0.1", port=6443, **ON)
    target = Target(host, FakeApi())
    assert isinstance(step.check(target.view, Values()), Drift)
    step.apply(target, Values())
    assert step.check(target.view, Values()) == Ok() and clock.seconds < 10
    assert list(host.process_table) == [80]


@pytest.mark.parametrize("kubelet_stays", [True, False])
def test_the_next_api_server_starts_after_the_kubelet_has_cleaned_up_the_previous_one(
    kubelet_stays: bool,
) -> None:
    host, paused = running(), []
    directory = "/var/lib/kubelet/pods/0123456789abcdef/containers/kube-apiserver"
    host.dirs["/var/lib/kubelet/pods/0123456789abcdef"] = Dir()
    host.files[directory] = File(b"", 0o700)

    def pause(seconds: float) -> None:
        paused.append(seconds)
        if len(paused) == 3:
            del host.files[directory]

    pauses.call_in_each(pause)
    step = EndApiServer(address="10.0.0.1", port=6443, kubelet_stays=kubelet_stays, **ON)
    step.apply(Target(host, FakeApi()), Values())
    assert (
        sum(paused) == pytest.approx(1.6 if kubelet_stays else 0, abs=0.01)
        and (directory in host.files) is not kubelet_stays
    )


def test_static_pods_are_stopped_so_that_none_runs_twice_under_a_new_kubelet() -> None:
    host = running()
    host.process_table = {
        1: Process(1, "etcd", STATIC_POD),
        2: Process(2, "kube-controller", STATIC_POD),
        3: Process(3, "haproxy", STATIC_POD),
        4: Process(4, "etcd", OTHER_POD),
        5: Process(5, "etcd", "/system.slice/etcd.service"),
    }
    step = EndStaticPods(replaced=KUBELET, **ON)
    target = Target(host, FakeApi())
    assert isinstance(step.check(target.view, Values()), Drift)
    step.apply(target, Values())
    assert step.check(target.view, Values()) == Ok()
    assert host.unit("kubelet.service").active == "inactive"
    assert [*host.process_table] == [3, 4, 5]


def test_no_static_pod_runs_twice_after_a_kubelet_rollback() -> None:
    """Static pods are stopped again before the earlier kubelet starts.

    Otherwise the pods with that kubelet's IDs would wait for minutes for their ports.
    """
    host = running()
    host.systemd.units["kubelet.service"] = Unit("kubelet.service", loaded=True, active="active")
    host.process_table = {1: Process(1, "etcd", STATIC_POD)}
    target, saved = Target(host, FakeApi()), LastWorkingConfig()
    end = EndStaticPods(replaced=KUBELET, **ON)
    for step in (end, dataclasses.replace(NEW, configures=ConfiguredUnit("kubelet.service"))):
        saved.save(step, target.view, tuple(step.undo(target.view)))
        step.apply(target, Values())
    host.start("kubelet.service")
    host.process_table = {2: Process(2, "etcd", STATIC_POD), 3: Process(3, "kube-apiserver", STATIC_POD)}
    running_at_start: list[int] = []
    host.on_start["kubelet.service"] = lambda host: running_at_start.extend(host.process_table)
    assert saved.restore(target).any
    assert b"etcd:1" in host.files[NEW.pod.path].data and host.process_table == {}
    assert host.unit("kubelet.service").active == "active" and running_at_start == []


@pytest.mark.parametrize("hanging", [set(), {"kube-apiserver"}, {"etcd"}, {"kube-apiserver", "etcd"}])
def test_a_rollback_ends_the_api_server_before_etcd_and_kills_only_what_hangs(
    hanging: set[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    host, ended = running(), []
    host.process_table = {1: Process(1, "etcd", STATIC_POD), 2: Process(2, "kube-apiserver", STATIC_POD)}

    def kill(pid: int, number: int) -> None:
        if number == signal.SIGKILL or host.process_table[pid].name not in hanging:
            ended.append((host.process_table.pop(pid).name, number == signal.SIGKILL))

    monkeypatch.setattr(host, "kill", kill)
    EndStaticPods(replaced=KUBELET, **ON).before_restore(Target(host, FakeApi()))
    assert ended == [(name, name in hanging) for name in ("kube-apiserver", "etcd")]


def test_static_pods_keep_running_when_the_kubelet_is_already_upgraded() -> None:
    host = running()
    host.files[KUBELET.binary.path] = File(b"new")
    host.process_table[1] = Process(1, "etcd", STATIC_POD)
    step = EndStaticPods(replaced=KUBELET, **ON)
    assert step.check(Target(host, FakeApi()).view, Values()) == Ok()


def test_the_kubelet_restarts_only_after_the_old_pods_have_exited() -> None:
    host = running()
    host.systemd.units["kubelet.service"] = Unit("kubelet.service", loaded=True, active="active")
    host.process_table = {1: Process(1, "kube-scheduler", STATIC_POD), 2: Process(2, "etcd", STATIC_POD)}
    running_at_start: list[int] = []
    host.on_start["kubelet.service"] = lambda host: running_at_start.extend(host.process_table)
    pauses.call_in_each(lambda _: host.process_table.pop(1))
    step = RestartKubelet(components=frozenset({"kube-scheduler"}), **ON)
    step.apply(Target(host, FakeApi()), Values())
    assert running_at_start == [2]


def test_a_kubelet_that_has_reported_the_new_pods_is_not_restarted() -> None:
    target = Target(running(), FakeApi())
    NEW.apply(target, Values())
    step = RestartKubelet(components=frozenset({"etcd"}), **ON)
    assert isinstance(step.check(target.view, Values()), Drift)
    mirror = yaml_text.load(target.host.read(NEW.pod.path).decode())
    mirror["metadata"]["name"] = "etcd-cp-1"
    target.api.apply({**mirror, "status": {"containerStatuses": [{"ready": True}]}})
    assert step.check(target.view, Values()) == Ok()


# etcd.

KUBELET = EnsureBinary(
    binary=Binary("kubelet", "v1.37.3", digest(b"new"), 3, "/usr/local/bin/kubelet"),
    source=FakeSource(),
    **ON,
)


def move_leader(*others: Replaced) -> etcd_version.MoveLeader:
    return etcd_version.MoveLeader(replaced=(KUBELET, *others), **ON)


def test_the_leader_transfers_leadership_before_it_restarts() -> None:
    etcd = FakeEtcd(member(1), member(2), member(3))
    etcd.down = {"cp-2"}
    target = Target(FakeHost(), FakeApi(), etcd)
    step = move_leader()
    step.apply(target, Values())
    assert etcd.leader == "cp-3" and step.check(target.view, Values()) == Ok()


def test_a_single_member_keeps_leadership() -> None:
    target = Target(FakeHost(), FakeApi(), FakeEtcd(member(1)))
    assert move_leader().check(target.view, Values()) == Ok()


def test_a_leader_that_is_not_restarted_keeps_leadership() -> None:
    host = FakeHost()
    host.files[KUBELET.binary.path] = File(b"new")
    etcd = FakeEtcd(member(1), member(2))
    both = Target(host, FakeApi(), etcd)
    assert move_leader().check(both.view, Values()) == Ok()
    assert isinstance(move_leader(NEW).check(both.view, Values()), Drift)


def test_the_storage_version_of_a_newer_minor_is_downgraded_first() -> None:
    etcd = FakeEtcd(member(1), member(2))
    target = Target(FakeHost(), FakeApi(), etcd)
    step = etcd_version.DowngradeStorage(condition=etcd_version.StorageVersion("3.6.16"), **ON)
    assert isinstance(step.check(target.view, Values()), Drift)
    step.apply(target, Values())
    assert etcd.changes == ["downgrade to 3.6"] and step.check(target.view, Values()) == Ok()


def test_a_member_counts_as_upgraded_when_it_reports_its_new_version() -> None:
    etcd = FakeEtcd(member(1))
    host = FakeHost()
    view = Target(host, FakeApi(), etcd).view
    etcd.versions = {"cp-1": "3.6.16"}
    runs = etcd_version.MemberRuns("cp-1")
    assert runs.unmet_reason(view, Values()) == "the etcd manifest does not exist yet"
    host.files[NEW.pod.path] = File(manifest("registry.k8s.io/etcd:3.7.3-0"), 0o600)
    assert runs.unmet_reason(view, Values()) == "etcd is still running version 3.6.16"
    etcd.versions = {}
    assert runs.unmet_reason(view, Values()) is None
