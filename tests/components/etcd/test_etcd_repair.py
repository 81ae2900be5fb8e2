"""etcd restore and recovery: after a kill at any change, a rerun reaches the same state as a clean run."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import threading
import zlib
from unittest import mock

import pytest

from kubeboot.base import errors, timeouts, yaml_text
from kubeboot.components.cluster import cluster_description
from kubeboot.components.credentials import shared_certs
from kubeboot.components.etcd import data, local_member, repair, stacked_etcd
from kubeboot.components.etcd.local_member import FORCE_FLAG, NOTE_FILE, PODS, REPAIR_DIR, LocalMember, Note
from kubeboot.components.rotation.rotation_steps import Use
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import dry_run, journal
from kubeboot.engine.events import Event, StepFinished
from kubeboot.engine.failpoints import NO_FAILPOINTS, FailpointCallback, FailpointHook
from kubeboot.engine.plan import Plan
from kubeboot.engine.scheduler import HostContext, run
from kubeboot.engine.step import CLUSTER, Blocked, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.model import Container, EtcdRestore, Process, StandaloneContainer, Unit
from kubeboot.kube.clients.api import NoApi, Object
from kubeboot.kube.etcd.etcd_api import EtcdUnavailable, Member
from kubeboot.kube.objects import configmaps
from kubeboot.kube.objects.cluster import CONTROL_PLANE_LABEL
from kubeboot.pki.build import KeyPair
from kubeboot.plans import etcd_plans, node_settings
from kubeboot.steps.restarts import KUBELET_UNIT
from tests.fakes import tls
from tests.fakes.api import FakeApi
from tests.fakes.cluster import a_node
from tests.fakes.datacentre.store import Store
from tests.fakes.deaths import Killed, Killer, Place, Recorder
from tests.fakes.entries import Dir, File
from tests.fakes.etcd import FakeEtcd, member
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges

pytestmark = pytest.mark.sim

SPEC = ClusterSpec(control_plane_endpoint="192.0.2.12:8443")
POD = stacked_etcd.pod(SPEC, NodeSettings("cp-1", "192.0.2.11", "control_plane"), "registry.k8s.io/etcd:1")
DATA = "/var/lib/etcd"
DB = f"{DATA}/member/snap/db"
LOG = "member/wal/0.wal"
MINIONS = "/registry/minions/"
MANIFEST = POD.render("").encode()
OLD, SNAPSHOT = b"the old data", b"a snapshot"
RUNNING = Store(0, revision=700).snapshot()
"""The snapshot of the running member."""
RECOVER = Note("recover", "", f"{DATA}/before-recover", True)
RESTORE = Note("restore", "/backup/etcd.db", f"{DATA}/before-restore", True)
plan_restore = functools.partial(etcd_plans.plan_restore, revision_bump=1000)


class Repaired(FakeEtcd):
    """A fake etcd that follows the machine's manifest and data. Two of its three members are lost."""

    def __init__(self, host: FakeHost, *members: Member, quorum: bool = False) -> None:
        super().__init__(*members)
        self._host = host
        self._quorum = quorum

    def members(self) -> tuple[Member, ...]:
        manifest, data = self._host.read(POD.path), self._host.read(DB)
        if manifest is None or data is None:
            raise EtcdUnavailable("connection refused")
        if FORCE_FLAG.encode() in manifest or data != OLD:
            self.found = [one for one in self.found if one.name == "cp-1"]
        if len(self.found) > 1 and not self._quorum:
            raise EtcdUnavailable("no leader")
        return super().members()


class Machine(FakeHost):
    """A control plane whose kubelet stops the pods that have no manifest."""

    def __init__(self, pods: tuple[str, ...] = PODS) -> None:
        super().__init__("cp-1")
        self.files |= {
            local_member.manifest_path(name): File(b"apiVersion: v1\nmetadata: {annotations: {}}\n", 0o600)
            for name in pods
        }
        self.files[POD.path] = File(MANIFEST, 0o600)
        self.files |= {DB: File(OLD, 0o600), f"{DATA}/{LOG}": File(b"log")}
        self.files |= {"/backup/etcd.db": File(SNAPSHOT, 0o600)}
        folders = (
            "/etc/kubernetes",
            "/etc/kubernetes/manifests",
            "/backup",
            DATA,
            f"{DATA}/member",
            f"{DATA}/member/snap",
            f"{DATA}/member/wal",
        )
        self.dirs |= {path: Dir() for path in folders}
        self.files[f"/etc/systemd/system/{KUBELET_UNIT}"] = File(
            b"[Service]\nExecStart=/usr/local/bin/kubelet\n"
        )
        self.systemd.reload()
        self.systemd.start(KUBELET_UNIT)

    def start_container(self, container: StandaloneContainer) -> None:
        if "save" in container.command:
            assert FORCE_FLAG.encode() in (self.read(POD.path) or b""), "only etcd can apply its log"
            self.write(container.command[-1].replace("/snapshots", DATA), RUNNING)
        self.write(container.log, b'{"revision":700}')

    def restore_snapshot(self, snapshot: str, to: str, tool: EtcdRestore) -> None:
        super().restore_snapshot(snapshot, to, dataclasses.replace(tool, token="the same at any time"))
        self.dirs[f"{to}/member/wal"], self.files[f"{to}/{LOG}"] = Dir(), File(b"new log")

    def containers(self) -> tuple[Container, ...]:
        manifests = {name: self.read(local_member.manifest_path(name)) for name in PODS}
        return tuple(
            Container(name, "", name, f"{name}-cp-1", pid=zlib.crc32(data))
            for name, data in manifests.items()
            if data is not None
        )


@functools.cache
def config_maps() -> tuple[Object, ...]:
    where = SPEC.control_plane_endpoint or ""
    return (
        configmaps.kubeadm_config(SPEC, where),
        configmaps.kubeboot_config(SPEC, where),
        configmaps.cluster_info(tls.authority().certificate, where),
    )


@dataclasses.dataclass
class Scene:
    """A machine with its etcd and its API."""

    plan: Plan
    quorum: bool = False
    pods: tuple[str, ...] = PODS

    def __post_init__(self) -> None:
        self.host = Machine(self.pods)
        self.etcd = Repaired(self.host, member(1), member(2), member(3), quorum=self.quorum)
        self.api = FakeApi(*config_maps())

    def run(self, watch: FailpointHook = NO_FAILPOINTS) -> None:
        book = journal.Journal(self.host)
        book.begin("test")
        site = HostContext(Target(self.host, self.api, self.etcd), book)
        with timeouts.scaled_by(0.001):
            outcome = run(self.plan, {"cp-1": site, CLUSTER: site}, quiet, failpoints=watch)
        outcome.raise_for_failure()

    def essence(self) -> dict[str, object]:
        return {**self.host.snapshot(), "members": [one.name for one in self.etcd.members()]}


def quiet(event: Event) -> None:
    """Discard the event."""


def mine(pods: tuple[str, ...] = PODS) -> LocalMember:
    found = local_member.find_member(Machine(pods))
    assert found is not None
    return found


@functools.cache
def plan(verb: str, pods: tuple[str, ...] = PODS, *, led: bool = True) -> Plan:
    if verb == "restore":
        return plan_restore("cp-1", mine(pods), RESTORE, "token", has_leader=led)
    gone = ("192.0.2.12", "192.0.2.13")
    return etcd_plans.plan_recovery("cp-1", mine(pods), RECOVER, gone, tls.authority().certificate)


def places(verb: str) -> list[Place]:
    """Return every failpoint that a clean run passes."""
    recorder = Recorder()
    Scene(plan(verb), quorum=verb == "restore").run(FailpointCallback(recorder))
    return recorder.places


@pytest.fixture(scope="module", params=["restore", "recover"])
def verb(request: pytest.FixtureRequest) -> str:
    return str(request.param)


def test_the_local_member_is_identified_from_the_manifest() -> None:
    found = mine()
    assert (found.name, found.address, found.data_dir) == ("cp-1", "192.0.2.11", DATA)
    assert (found.image, found.database) == ("registry.k8s.io/etcd:1", DB)
    assert local_member.find_member(FakeHost("worker-1")) is None


def test_a_clean_run_preserves_the_manifests_and_keeps_the_old_data(verb: str) -> None:
    scene = Scene(plan(verb), quorum=verb == "restore")
    before = {path: file for path, file in scene.host.files.items() if "/manifests/" in path}
    scene.run()
    assert {path: file for path, file in scene.host.files.items() if "/manifests/" in path} == before
    assert [one.name for one in scene.etcd.members()] == ["cp-1"]
    kept = RESTORE.kept if verb == "restore" else RECOVER.kept
    assert scene.host.read(f"{kept}/snap/db") == OLD
    assert scene.host.stat(REPAIR_DIR) is None
    found = scene.host.read(DB) or b""
    assert found.endswith(RUNNING if verb == "recover" else SNAPSHOT)
    assert {name for name in scene.host.listdir(DATA) if "marker" not in name} == {"member", f"before-{verb}"}


@pytest.mark.slow
def test_a_rerun_converges_after_a_kill_at_any_change(verb: str) -> None:
    clean = Scene(plan(verb), quorum=verb == "restore")
    clean.run()
    found = places(verb)
    assert len(found) > 40
    for place in found:
        scene = Scene(plan(verb), quorum=verb == "restore")
        with pytest.raises(Killed):
            scene.run(FailpointCallback(Killer(place, threading.Event())))
        if scene.host.stat(REPAIR_DIR) or place[0].partition("/")[2] in ("prepared", "note", "others"):
            scene.plan = plan(verb, led=answers(scene.etcd))
            scene.run()
        assert scene.essence() == clean.essence(), place


def answers(etcd: FakeEtcd) -> bool:
    with contextlib.suppress(EtcdUnavailable):
        return bool(etcd.members())
    return False


def test_a_dedicated_etcd_machine_does_not_wait_for_an_api_server(verb: str) -> None:
    alone = ("etcd",)
    scene = Scene(plan(verb, alone), quorum=verb == "restore", pods=alone)
    scene.api.unavailable = "there is no API server yet"
    scene.run()
    assert [one.name for one in scene.etcd.members()] == ["cp-1"]
    assert scene.host.stat(REPAIR_DIR) is None
    assert set(scene.plan.roles.values()) == {"etcd"}


def test_a_dry_run_shows_all_steps_and_changes_nothing(verb: str) -> None:
    scene = Scene(plan(verb), quorum=verb == "restore")
    scene.api.unavailable = "connection refused"
    said: list[Event] = []
    before = scene.host.snapshot()
    view = View(scene.host, scene.api, scene.etcd)
    dry_run.preview(scene.plan, {"cp-1": view, CLUSTER: view}, said.append)
    states = {event.step: event.state for event in said if isinstance(event, StepFinished)}
    assert "blocked" not in states.values() and states[f"{verb}/stopped"] == "drift"
    assert states[f"{verb}/etcd"] == states[f"{verb}/control-plane"] == "later"
    assert (scene.host.snapshot(), scene.etcd.changes) == (before, [])


def test_recovering_moves_the_endpoint_off_a_lost_machine() -> None:
    scene = Scene(plan("recover"))
    scene.run()
    info = scene.api.get("v1", "ConfigMap", "cluster-info", "kube-public") or {}
    assert "192.0.2.11:8443" in str(info["data"]) and "192.0.2.12" not in str(info["data"])


def test_a_restore_first_removes_the_other_members_while_etcd_has_quorum() -> None:
    scene = Scene(plan("restore"), quorum=True)
    scene.etcd.down = {"cp-3"}
    scene.run()
    assert scene.etcd.changes == ["remove cp-3", "remove cp-2"]


def test_a_restore_fails_without_changes_if_etcd_loses_its_leader_after_planning() -> None:
    scene = Scene(plan("restore"), quorum=False)
    with pytest.raises(errors.KubebootError, match="no leader"):
        scene.run()
    assert scene.host.read(DB) == OLD and scene.host.stat(REPAIR_DIR) is None


def test_the_cluster_keeps_running_if_etcdutl_cannot_run() -> None:
    scene = Scene(plan("restore"), quorum=True)
    refusal = errors.KubebootError("the runtime refuses the container")
    with (
        mock.patch.object(Machine, "restore_snapshot", side_effect=refusal),
        pytest.raises(errors.KubebootError, match="refuses"),
    ):
        scene.run()
    assert scene.etcd.changes == [] and len(scene.host.containers()) == len(PODS)


def test_data_that_an_abandoned_restore_prepared_is_not_used() -> None:
    scene = Scene(plan("restore"))
    with pytest.raises(errors.KubebootError, match="no leader"):
        scene.run()
    scene.host.write(RESTORE.source, b"a newer file")
    later = dataclasses.replace(RESTORE, kept=f"{RESTORE.kept}-2")
    scene.plan = plan_restore("cp-1", mine(), later, "token", has_leader=False)
    scene.run()
    assert (scene.host.read(DB) or b"").endswith(b"a newer file")


def test_with_force_flag_appends_only_the_force_new_cluster_flag() -> None:
    text = local_member.with_force_flag(MANIFEST)
    words = yaml_text.load(text)["spec"]["containers"][0]["command"]
    assert words[:-1] == list(POD.command) and words[-1] == FORCE_FLAG


@pytest.mark.parametrize("name", ["recover/stopped", "recover/copy"])
def test_the_steps_before_the_data_is_modified_can_be_undone(name: str) -> None:
    converges(next(step for step in plan("recover").steps if step.id == name), Machine())


@pytest.mark.parametrize(
    ("step", "free"), [("restore/prepared", 1 << 20), ("recover/copy", 5)], ids=lambda value: str(value)
)
def test_insufficient_disk_space_blocks_the_repair_before_the_data_is_modified(step: str, free: int) -> None:
    scene = Scene(plan(step.partition("/")[0]))
    scene.host.free = free
    found = next(one for one in scene.plan.steps if one.id == step)
    answer = found.check(Target(scene.host, NoApi(), scene.etcd).view, Values())
    assert isinstance(answer, Blocked) and answer.reason == "KB_DISK"


def test_a_snapshot_that_disappeared_is_named_in_the_error() -> None:
    scene = Scene(plan("restore", led=False))
    del scene.host.files["/backup/etcd.db"]
    with pytest.raises(errors.KubebootError, match=r"/backup/etcd\.db"):
        scene.run()
    assert scene.host.read(DB) == OLD


def test_a_snapshot_is_restored_on_a_machine_without_data() -> None:
    note = dataclasses.replace(RESTORE, had_data=False)
    scene = Scene(plan_restore("cp-1", mine(), note, "token", has_leader=False))
    scene.host.remove_tree(f"{DATA}/member")
    scene.run()
    assert (scene.host.read(DB) or b"").endswith(SNAPSHOT)
    assert scene.host.stat(note.kept) is None


def test_recovery_is_incomplete_while_etcd_still_runs_with_force_new_cluster() -> None:
    scene = Scene(plan("recover"))
    scene.host.files[POD.path] = File(local_member.with_force_flag(MANIFEST), 0o600)
    scene.host.process_table[9] = Process(9, "etcd", "", ("etcd", FORCE_FLAG))
    see = Target(scene.host, NoApi(), scene.etcd).view
    assert "force-new-cluster" in str(repair.SingleMember("cp-1", "cp-1").unmet_reason(see, Values()))
    assert repair.SingleMember("cp-1", "cp-1", forced=True).unmet_reason(see, Values()) is None


def test_a_repair_note_is_read_back_from_disk_unchanged() -> None:
    host = FakeHost("cp-1")
    assert local_member.read_note(host) is None
    host.write(NOTE_FILE, RESTORE.encode())
    assert local_member.read_note(host) == RESTORE


# Restoring on a machine that is not in the snapshot.

ELSEWHERE = ClusterSpec(control_plane_endpoint="192.0.2.99:8443")
"""The cluster of the snapshot, whose only control plane is lost."""


def new_machine() -> Scene:
    """Return a machine after `kubeboot init`, whose kubelet has the Node of that new cluster."""
    settings = NodeSettings(
        "cp-1", "192.0.2.11", "control_plane", taints=(node_settings.CONTROL_PLANE_TAINT,)
    )
    authority = tls.authority().certificate
    restored = etcd_plans.RestoredControlPlane(
        None, ELSEWHERE, settings, authority, frozenset({"192.0.2.99"})
    )
    worker = f"{MINIONS}worker-1"
    scene = Scene(
        plan_restore(
            "cp-1", mine(), RESTORE, "token", has_leader=True, nodes={worker: b"w"}, control_plane=restored
        ),
        quorum=True,
    )
    where = ELSEWHERE.control_plane_endpoint or ""
    for obj in (configmaps.kubeadm_config(ELSEWHERE, where), configmaps.kubeboot_config(ELSEWHERE, where),
                configmaps.cluster_info(tls.authority("old").certificate, where)):  # fmt: skip
        scene.api.put(obj)
    scene.host.systemd.units[KUBELET_UNIT] = Unit(KUBELET_UNIT, loaded=True, active="active", pid=7)
    scene.host.files |= {"/proc/uptime": File(b"100.0 1\n")}
    scene.host.on_start[KUBELET_UNIT] = lambda host: scene.api.put(a_node()) and None
    return scene


def test_a_machine_that_is_not_in_the_snapshot_becomes_the_endpoint_and_a_node() -> None:
    scene = new_machine()
    scene.run()
    for name, namespace in (("cluster-info", "kube-public"), ("kubeadm-config", "kube-system"),
                            ("kubeboot-config", "kube-system")):  # fmt: skip
        found = str(scene.api.get("v1", "ConfigMap", name, namespace))
        assert "192.0.2.11:8443" in found and "192.0.2.99" not in found, name
    assert b"192.0.2.11:8443" in (scene.host.read(cluster_description.PATH) or b"")
    live = scene.api.get("v1", "Node", "cp-1")
    assert live is not None and CONTROL_PLANE_LABEL in live["metadata"]["labels"]
    assert scene.etcd.values == {f"{MINIONS}worker-1": b"w"}


def test_an_endpoint_that_is_a_dns_name_is_kept() -> None:
    named = ClusterSpec(control_plane_endpoint="api.example.org:6443")
    restored = etcd_plans.RestoredControlPlane(
        None, named, NodeSettings("cp-1", "192.0.2.11", "control_plane"), b"", frozenset({"192.0.2.99"})
    )
    plan = plan_restore("cp-1", mine(), RESTORE, "token", has_leader=True, control_plane=restored)
    (config,) = (step for step in plan.steps if step.id == "restore/configmap-kubeboot-config")
    assert "api.example.org:6443" in str(vars(config)["obj"])


def test_the_snapshots_encryption_key_is_installed_before_the_api_server_starts() -> None:
    now, before = (shared_certs.new_encryption_config(name) for name in ("key-7", "key1"))
    keys = Use(KeyPair(b"", now), (KeyPair(b"", before),))
    scene = Scene(
        plan_restore(
            "cp-1", mine(), RESTORE, "t", has_leader=True, control_plane=etcd_plans.RestoredControlPlane(keys)
        ),
        quorum=True,
    )
    scene.host.write(shared_certs.ENCRYPTION_CONFIG, now, 0o600)
    scene.run()
    written = scene.host.read(shared_certs.ENCRYPTION_CONFIG) or b""
    assert b"name: key-7" in written and b"name: key1" in written
    (start,) = (step for step in scene.plan.steps if step.id == "restore/control-plane")
    assert "restore/encryption" in start.requires


def test_the_manifests_of_a_machine_that_has_moved_get_its_current_address() -> None:
    host = FakeHost("cp-1")
    host.write(local_member.manifest_path("etcd"), MANIFEST + b"# 192.0.2.110\n")
    moved = ("192.0.2.11", "192.0.2.61")
    stop = repair.StopStaticPods(id="recover/stopped", title="", on="cp-1", moved=moved)
    stop.apply(Target(host, NoApi()), Values())
    parked = host.read(local_member.parked_path("etcd"))
    assert parked == MANIFEST.replace(b"192.0.2.11", b"192.0.2.61") + b"# 192.0.2.110\n"
    found = local_member.find_member(host)
    assert found is not None and found == found.at("192.0.2.61")


def test_a_pending_etcd_manifest_is_installed_when_etcd_restarts() -> None:
    """This occurs on a machine set up by an earlier kubeboot, after the current version has run `init`."""
    host, new = FakeHost("cp-1"), MANIFEST + b"# with the marker\n"
    host.write(local_member.manifest_path("etcd"), MANIFEST)
    waiting = data.waiting_manifest(host)
    host.write(waiting, new)
    repair.StopStaticPods(id="restore/stopped", title="", on="cp-1").apply(Target(host, NoApi()), Values())
    start = repair.StartStaticPods(id="restore/etcd", title="", on="cp-1", names=("etcd",))
    start.apply(Target(host, NoApi()), Values())
    assert (host.read(local_member.manifest_path("etcd")), host.stat(waiting)) == (new, None)


NOW = 1_800_000_000.0


@pytest.mark.parametrize(
    ("clock", "has_data"),
    [(NOW + 60, True), (NOW + 60, False), (NOW - 86_400, True), (0.0, True)],
    ids=["a minute later", "on a new machine", "a day behind", "in 1970"],
)
def test_a_second_restore_continues_above_all_revisions_since_the_first(clock: float, has_data: bool) -> None:
    saved = 700
    seen = saved + repair.revision_bump(saved, 900, NOW) + 50_000
    assert saved + repair.revision_bump(saved, seen if has_data else 300, clock) > seen


def test_pods_that_the_kubelet_does_not_stop_are_terminated_while_it_is_stopped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The kubelet has not reached an API server since it started."""
    monkeypatch.setattr(repair, "PATIENCE", 0.0)
    host = FakeHost("cp-1")
    host.systemd.units[KUBELET_UNIT] = Unit(KUBELET_UNIT, loaded=True, active="active", pid=9)
    host.write(local_member.manifest_path("etcd"), MANIFEST)
    host.container_table["1"] = Container("1", "", "etcd", "etcd-cp-1", pid=7)
    repair.StopStaticPods(id="recover/stopped", title="", on="cp-1").apply(Target(host, NoApi()), Values())
    assert [container.pid for container in host.containers()] == [0]
    assert host.unit(KUBELET_UNIT).active == "active"
