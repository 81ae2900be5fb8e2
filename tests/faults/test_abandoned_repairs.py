"""An interrupted recovery or restore never costs the writes of a majority that has returned."""

from __future__ import annotations

import dataclasses
import functools
import itertools
import re
from collections.abc import Iterator

import pytest

from kubeboot.components.etcd import data, local_member
from tests.fakes.datacentre.centre import KILLED
from tests.fakes.datacentre.clusters import SMALL, Cluster, Report, at, created, kill
from tests.fakes.datacentre.earlier import V1_4, revived
from tests.fakes.datacentre.etcd import Etcd
from tests.faults.damage import STACKED
from tests.faults.test_lost_log import DEFAULT, MANIFEST, boots_with_etcd, with_separate_log
from tests.faults.writer import Writer, quorums
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

RECOVER, RESTORE = "etcd recover", "etcd snapshot restore"
ORIGINS = {
    "stacked": lambda: created(STACKED),
    "dedicated": lambda: created("cp-1 e-1 e-2 e-3"),
    "wal-dir": lambda: with_separate_log("cp-1 cp-2 cp-3"),
    V1_4: lambda: revived(V1_4),
}


@dataclasses.dataclass(frozen=True)
class Scene:
    """A repair on the first etcd member, while the others are switched off."""

    origin: str
    command: str
    cluster: Cluster

    def fork(self) -> Scene:
        return dataclasses.replace(self, cluster=self.cluster.fork())

    @property
    def members(self) -> tuple[str, ...]:
        return ("e-1", "e-2", "e-3") if self.origin == "dedicated" else ("cp-1", "cp-2", "cp-3")

    @property
    def line(self) -> str:
        return f"{self.command}{' saved.db' * (self.command == RESTORE)} --yes"

    @property
    def is_unfinished(self) -> bool:
        return bool(self.cluster[self.members[0]].content(local_member.NOTE_FILE))

    def run(self, line: str, **options: object) -> Report:
        return self.cluster.run_on(self.members[0], line, **options)

    def up(self) -> Report:
        if self.origin == V1_4:
            return self.cluster.run_on("workstation", "up --yes --config cluster.yaml")
        return self.cluster.run("up --yes")

    def kill_at(self, step: str) -> Scene:
        assert self.run(self.line, listen=at(step, kill)).code == KILLED
        return self

    def interruptions(self, line: str) -> Iterator[Scene]:
        for point in itertools.count(1):
            twin = self.fork()
            if (report := twin.run(line, kill_after=point)).code != KILLED:
                report.require_success()
                return
            twin.cluster.centre.wait()
            yield twin

    def bring_back(self) -> Writer:
        """Switch the majority on, and write through it."""
        for name in self.members[1:]:
            self.cluster[name].power_on()
        self.cluster.centre.wait()
        writer, (member,) = Writer(self.cluster.centre), self.cluster[self.members[1]].running(Etcd)
        assert member.is_ready()
        writer.write(member.store)
        return writer

    def require_whole(self, writer: Writer) -> None:
        self.cluster.centre.wait()
        (store,) = quorums(self.cluster.centre)
        assert writer.found_in(store) == writer.acknowledged and len(self.cluster.centre.running(Etcd)) == 3
        machine = self.cluster[self.members[0]]
        assert not [path for path in machine.files if re.search("/before-re|/restoring|/recovering", path)]
        assert not self.is_unfinished


@functools.cache
def _without_quorum(origin: str, command: str) -> Scene:
    scene = Scene(origin, command, ORIGINS[origin]())
    scene.run("etcd snapshot save saved.db").require_success()
    for name in scene.members[1:]:
        scene.cluster[name].power_off()
    scene.cluster.centre.wait()
    return scene


def without_quorum(origin: str, command: str) -> Scene:
    return _without_quorum(origin, command).fork()


def advised(report: Report) -> list[str]:
    assert report.code
    return re.findall(r"`sudo kubeboot ([^`]+)` on ", report.last["hint"])


def abandon(scene: Scene, writer: Writer) -> None:
    """Every command advises only the undo, which ends with the majority's cluster."""
    undo = f"{scene.command} --undo"
    scene.run(scene.line).require_refusal("KB_ETCD_ANSWERS", undo)
    assert advised(scene.run("etcd init" if scene.origin == "dedicated" else "init")) == [undo]
    assert advised(scene.up()) == [undo]
    scene.run(undo).require_success()
    scene.require_whole(writer)


@pytest.mark.parametrize(
    ("origin", "command", "step"),
    [
        ("stacked", RECOVER, "recover/prepared"),
        ("dedicated", RESTORE, "restore/etcd"),
        (V1_4, RECOVER, "recover/etcd"),
        long("stacked", RESTORE, "restore/stopped"),
        long("wal-dir", RECOVER, "recover/etcd"),
        long("wal-dir", RESTORE, "restore/etcd"),
    ],
)
def test_a_repair_whose_majority_returns_is_abandoned(origin: str, command: str, step: str) -> None:
    scene = without_quorum(origin, command)
    machine = scene.cluster[scene.members[0]]
    manifest = machine.content(MANIFEST)
    scene.kill_at(step)
    public = {each for member in machine.running(Etcd) for each in member.listens if each[0] != "127.0.0.1"}
    assert not public or step.endswith("/stopped"), "returning members would be told that they were removed"
    writer = scene.bring_back()
    abandon(scene, writer)
    assert machine.content(MANIFEST) == manifest
    if origin in ("stacked", "dedicated"):
        scene.up().require_success()
        scene.require_whole(writer)


@pytest.mark.long
@pytest.mark.parametrize("command", [RECOVER, RESTORE])
@pytest.mark.parametrize("origin", ["stacked", "dedicated"])
def test_the_majority_returns_after_a_kill_at_any_point(origin: str, command: str) -> None:
    start, outcomes = without_quorum(origin, command), []
    for scene in filter(lambda each: each.is_unfinished, start.interruptions(start.line)):
        running = scene.cluster[scene.members[0]].running(Etcd)
        serves = any(each.is_ready() and "force-new-cluster" not in each.flags for each in running)
        writer = scene.bring_back()
        outcomes.append(serves)
        if not serves:
            abandon(scene, writer)
            continue
        scene.run(f"{command} --undo").require_refusal("KB_ETCD_REPAIR", "no longer")
        other = scene.fork()
        for line in advised(other.up())[:2]:
            other.run(line).require_success()
        other.up().require_success()
        other.require_whole(Writer(other.cluster.centre, writer.acknowledged))
        assert any(scene.members[1] in each for each in scene.run(scene.line).require_success().warnings)
        assert any(writer.found_in(each) for each in quorums(scene.cluster.centre))
    assert outcomes == sorted(outcomes) and len(set(outcomes)) == 2


@pytest.mark.long
@pytest.mark.parametrize("command", [RECOVER, RESTORE])
@pytest.mark.parametrize("origin", ["stacked", "wal-dir"])
def test_an_undo_can_be_killed_at_any_point(origin: str, command: str) -> None:
    start = without_quorum(origin, command).kill_at("recover/data" if command == RECOVER else "restore/etcd")
    acknowledged = start.bring_back().acknowledged
    for scene in start.interruptions(f"{command} --undo"):
        assert not scene.is_unfinished or advised(scene.run(scene.line)) == [f"{command} --undo"]
        scene.run(f"{command} --undo").require_success()
        scene.require_whole(Writer(scene.cluster.centre, acknowledged))


@pytest.mark.parametrize("command", [RECOVER, long(RESTORE)])
def test_a_majority_that_returns_during_the_run_stops_it(command: str) -> None:
    scene = without_quorum("stacked", command)
    step = "recover/leftovers" if command == RECOVER else "restore/data"
    report = scene.run(scene.line, listen=at(step, scene.cluster["cp-2"].power_on))
    assert advised(report) == [f"{command} --undo"]
    scene.run(f"{command} --undo").require_success()
    scene.cluster["cp-3"].power_on()
    scene.require_whole(Writer(scene.cluster.centre))


def test_without_a_quorum_both_ways_are_offered_and_work() -> None:
    scene = without_quorum("stacked", RECOVER).kill_at("recover/data")
    assert advised(scene.run("init")) == [f"{RECOVER} --yes", f"{RECOVER} --undo"]
    assert not scene.run(f"{RECOVER} --undo --dry-run").require_success().changed
    scene.run(f"{RESTORE} --undo").require_refusal("KB_ETCD_REPAIR")
    scene.run(f"{RECOVER} --undo").require_success()
    scene.run(scene.line).require_success()
    assert not scene.run(f"{RECOVER} --undo").require_success().changed


def test_a_repair_that_has_served_stays_final_while_it_is_resumed() -> None:
    scene = without_quorum("dedicated", RECOVER).kill_at("recover/finished")
    writer = Writer(scene.cluster.centre)
    writer.write(*quorums(scene.cluster.centre))
    scene.kill_at("recover/alone").run(f"{RECOVER} --undo").require_refusal("KB_ETCD_REPAIR", "no longer")
    scene.run(scene.line).require_success()
    assert writer.found_in(*quorums(scene.cluster.centre))


def test_after_the_point_of_no_return_the_majority_can_still_be_kept() -> None:
    scene = without_quorum("stacked", RECOVER).kill_at("recover/finished")
    dropped = Writer(scene.cluster.centre)
    dropped.write()
    writer, refusal = scene.bring_back(), scene.up()
    assert re.findall(r"to keep (.+?), run", refusal.last["hint"]) == ["cp-2, cp-3", "cp-1"]
    assert advised(refusal) == ["etcd set-aside", f"{RECOVER} --undo", f"{RECOVER} --yes"]
    for line in advised(refusal)[:2]:
        scene.run(line).require_success()
    scene.up().require_success()
    scene.require_whole(writer)
    assert dropped.on_disks()


@pytest.mark.parametrize(("origin", "is_final"), [("stacked", False), ("dedicated", True)])
def test_a_forced_member_of_1_4_has_served_if_api_servers_could_reach_it(origin: str, is_final: bool) -> None:
    """That version left the ports of its forced member open, and wrote no record but the note."""
    scene = without_quorum(origin, RECOVER).kill_at("recover/alone")
    machine = scene.cluster[scene.members[0]]
    machine.write(MANIFEST, local_member.with_force_flag(machine.content(local_member.parked_path("etcd"))))
    scene.cluster.centre.wait()
    assert bool(scene.run(f"{RECOVER} --undo").code) == is_final
    if is_final:
        scene.kill_at("recover/alone").run(f"{RECOVER} --undo").require_refusal("KB_ETCD_REPAIR")
    else:
        scene.require_whole(scene.bring_back())


def test_a_resumed_recovery_does_not_continue_without_the_log() -> None:
    scene = without_quorum("stacked", RECOVER).kill_at("recover/alone")
    assert not boots_with_etcd(scene.cluster["cp-1"], lost=DEFAULT)
    assert advised(scene.run(scene.line)) == [f"{RECOVER} --undo"]
    scene.run(f"{RECOVER} --undo").require_success()
    scene.require_whole(scene.bring_back())


@pytest.mark.parametrize("lost", ["/var/lib/etcd/member", f"{DEFAULT}/{data.MARKER}"])
def test_an_undo_does_not_start_data_that_could_not_start_before(lost: str) -> None:
    scene = Scene("stacked", RESTORE, created(SMALL))
    scene.run("etcd snapshot save saved.db").require_success()
    assert not boots_with_etcd(scene.cluster["cp-1"], lost=lost)
    scene.kill_at("restore/etcd").run(f"{RESTORE} --undo").require_success()
    assert not boots_with_etcd(scene.cluster["cp-1"])
    scene.run(scene.line).require_success()


@pytest.mark.long
def test_an_abandoned_recovery_does_not_make_the_others_outdated() -> None:
    scene = without_quorum("stacked", RECOVER).kill_at("recover/prepared")
    writer = scene.bring_back()
    scene.run(f"{RECOVER} --undo").require_success()
    boots_with_etcd(scene.cluster["cp-1"], lost="/var/lib/etcd/member")
    scene.up().require_success()
    scene.require_whole(writer)
