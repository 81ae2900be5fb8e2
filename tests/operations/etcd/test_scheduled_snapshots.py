"""Scheduled snapshots: how the commands list, find and take them, and when they cause a finding."""

from __future__ import annotations

import dataclasses
import datetime
import gzip
from pathlib import Path

import pytest

from kubeboot.base import errors
from kubeboot.cluster.etcd import local
from kubeboot.components.etcd import saved_snapshots, snapshots
from kubeboot.config.spec import ClusterSpec, Etcd, Snapshots
from kubeboot.operations.doctor import control_plane
from kubeboot.operations.etcd import scheduled
from kubeboot.operations.status import status
from tests.fakes import commands
from tests.fakes.healthy_cluster import well
from tests.fakes.host import FakeHost
from tests.fakes.world import World

pytestmark = pytest.mark.sim

DIRECTORY = "/var/lib/etcd-snapshots"
NOW = datetime.datetime(2026, 12, 20, 12, 30, tzinfo=datetime.UTC)
OLDER, NEWER = "etcd-000009-20351220T001500Z.db", "etcd-000010-20261220T121500Z.db"
"""The clock was wrong when OLDER was taken."""
RECORDED = gzip.decompress((Path(__file__).parents[2] / "golden" / "etcd-snapshot.db.gz").read_bytes())


@pytest.fixture
def world() -> World:
    made = commands.a_machine()
    made.restore(commands.INIT.clean[0].save())
    return made


def fail(host: FakeHost) -> None:
    """Mark the last run of the snapshot service as failed."""
    unit = host.unit(snapshots.SERVICE)
    host.systemd.units[unit.name] = dataclasses.replace(unit, active="failed", result="exit-code")


def test_a_new_machine_without_snapshots_is_healthy(world: World) -> None:
    assert scheduled.read_status(world.host, NOW) == scheduled.SnapshotStatus(DIRECTORY)


def test_a_machine_without_etcd_has_no_snapshot_status() -> None:
    assert scheduled.read_status(FakeHost("worker-1"), NOW) is None


def test_the_newest_snapshot_has_the_highest_number_regardless_of_its_timestamp(world: World) -> None:
    for name in (OLDER, NEWER, "mine.db", "etcd-000011-20269999T121500Z.db"):
        world.host.write(f"{DIRECTORY}/{name}", b"")
    found = scheduled.read_status(world.host, NOW)
    assert found is not None and (found.name, found.problem) == (NEWER, None)
    assert scheduled.find_path(world.host, "latest") == f"{DIRECTORY}/{NEWER}"
    assert scheduled.find_path(world.host, OLDER) == f"{DIRECTORY}/{OLDER}"


def test_snapshots_of_other_machines_in_a_shared_directory_are_ignored(world: World) -> None:
    own, other = (
        "etcd-000010-20261218T121500Z-cp-1-5f0c1e9a.db",
        "etcd-000011-20261220T121500Z-cp-2-5f0c1e9a.db",
    )
    for name in (own, other):
        world.host.write(f"{DIRECTORY}/{name}", b"")
    found = scheduled.read_status(world.host, NOW)
    assert found is not None and (found.name, found.problem is None) == (own, False)


def test_a_snapshot_of_an_earlier_cluster_is_not_reported_as_overdue(world: World) -> None:
    world.host.write(f"{DIRECTORY}/etcd-000010-20261101T121500Z-cp-1-5f0c1e9a.db", b"")
    new = scheduled.read_status(world.host, NOW, "12345678-3f5b-4f7e-9a55-0d6a1c2b3e4f")
    assert new == scheduled.SnapshotStatus(DIRECTORY)
    same = scheduled.read_status(world.host, NOW, "5f0c1e9a-3f5b-4f7e-9a55-0d6a1c2b3e4f")
    assert same is not None and (same.problem or "").startswith("it is 49d old")


def test_a_local_file_takes_precedence_over_a_scheduled_snapshot_name(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    world.host.write(f"{DIRECTORY}/{NEWER}", b"")
    assert scheduled.find_path(world.host, "etcd.db") == str(tmp_path / "etcd.db")
    assert scheduled.find_path(world.host, f"./{NEWER}") == str(tmp_path / NEWER)
    (tmp_path / "latest").touch()
    assert scheduled.find_path(world.host, "latest") == str(tmp_path / "latest")


def test_latest_is_an_error_without_snapshots(world: World) -> None:
    with pytest.raises(errors.KubebootError, match=f"there is no snapshot in {DIRECTORY}"):
        scheduled.find_path(world.host, "latest")


@pytest.mark.parametrize(("hours", "problem"), [(12, None), (14, "14h old, but a snapshot is due every 12h")])
def test_an_overdue_snapshot_is_a_finding(world: World, hours: int, problem: str | None) -> None:
    world.host.write(f"{DIRECTORY}/{NEWER}", b"")
    found = scheduled.read_status(world.host, NOW + datetime.timedelta(hours=hours))
    assert found is not None and (found.problem or "").endswith(problem or "")
    assert (found.problem is None) == (problem is None)
    findings = [finding.name for finding in _findings(found)]
    assert findings == ([] if problem is None else ["EtcdSnapshotAge"])


def test_keys_without_a_backup_are_a_warning() -> None:
    (finding,) = _findings(scheduled.SnapshotStatus(DIRECTORY), recipients=())
    assert (finding.name, finding.level) == ("BackupKeys", "warning")


def _findings(
    found: scheduled.SnapshotStatus, recipients: tuple[str, ...] = ("age1key",)
) -> list[control_plane.Finding]:
    spec = ClusterSpec(etcd=Etcd(snapshots=Snapshots(recipients=recipients)))
    context = dataclasses.replace(well(), spec=spec)
    shown = dataclasses.replace(context.status, snapshot=found)
    assert shown.healthy == (found.problem is None)
    return list(control_plane.snapshots(dataclasses.replace(context, status=shown)))


def test_a_failed_snapshot_is_a_finding_with_its_reason(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = "saved x\nerror: s3.invalid refuses x: 403 AccessDenied\nkubeboot-etcd-snapshot.service: Failed"
    monkeypatch.setattr(world.host, "journal_tail", lambda unit, lines=20, seconds=None: log)
    world.host.write(f"{DIRECTORY}/{NEWER}", b"")
    fail(world.host)
    found = status.read_status(world.host, world.api, NOW).snapshot
    assert found is not None and found.problem == "s3.invalid refuses x: 403 AccessDenied"
    (finding,) = _findings(found)
    assert finding.name == "EtcdSnapshot" and "403 AccessDenied" in finding.message


def test_an_immediate_snapshot_runs_the_service_of_the_timer(world: World) -> None:
    world.host.write(f"{DIRECTORY}/{OLDER}", b"")
    world.host.on_start[snapshots.SERVICE] = lambda host: host.write(f"{DIRECTORY}/{NEWER}", b"")
    assert scheduled.save_now(world.host) == f"{DIRECTORY}/{NEWER}"


def test_a_snapshot_that_is_saved_but_not_copied_is_an_error_that_reports_both(world: World) -> None:
    def start(host: FakeHost) -> None:
        host.write(f"{DIRECTORY}/{NEWER}", b"")
        fail(host)

    world.host.on_start[snapshots.SERVICE] = start
    with pytest.raises(errors.KubebootError, match=f"failed; {DIRECTORY}/{NEWER} is saved") as raised:
        scheduled.save_now(world.host)
    assert raised.value.reason == "KB_SNAPSHOT_FAILED"


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("earlier", [(), (OLDER,), (NEWER,), (OLDER, NEWER)])
def test_a_run_that_leaves_no_new_snapshot_is_an_error(
    world: World, earlier: tuple[str, ...], fails: bool
) -> None:
    def start(host: FakeHost) -> None:
        host.remove(f"{DIRECTORY}/{NEWER}")
        if fails:
            fail(host)

    for name in earlier:
        world.host.write(f"{DIRECTORY}/{name}", b"")
    world.host.on_start[snapshots.SERVICE] = start
    with pytest.raises(errors.KubebootError, match="failed$" if fails else "left no new snapshot") as raised:
        scheduled.save_now(world.host)
    assert raised.value.reason == "KB_SNAPSHOT_FAILED"


def test_without_the_timer_a_file_must_be_named(world: World) -> None:
    world.host.stop(snapshots.TIMER)
    with pytest.raises(errors.UsageProblem, match="scheduled snapshots are not active"):
        scheduled.save_now(world.host)


def test_the_list_shows_the_revision_and_size_of_each_snapshot(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The files are parsed in etcd's database format, so the test writes real files."""
    monkeypatch.setattr(scheduled, "LocalView", lambda: world.host)
    monkeypatch.setattr(local, "find_local_member", lambda host: None)
    monkeypatch.setattr(scheduled, "_settings", lambda host: snapshots.Snapshots(directory=str(tmp_path)))
    (tmp_path / NEWER).write_bytes(RECORDED)
    (tmp_path / OLDER).write_bytes(b"x")
    for name, data in ((NEWER, RECORDED), (OLDER, b"x")):
        world.host.write(f"{tmp_path}/{name}", data)
    found = scheduled.list_snapshots()
    assert [(one.name, one.revision, one.size) for one in found.snapshots] == [
        (NEWER, 402, len(RECORDED)),
        (OLDER, None, 1),
    ]


@pytest.mark.parametrize(
    ("minutes", "text"), [(-9, "0m"), (5, "5m"), (119, "119m"), (720, "12h"), (2880, "2d")]
)
def test_an_age_is_formatted_as_in_kubectl(minutes: int, text: str) -> None:
    assert saved_snapshots.format_age(datetime.timedelta(minutes=minutes)) == text
