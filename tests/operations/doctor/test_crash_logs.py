"""The cause of a crash is found in whole logs, and only a crash during a wait ends that wait.

The logs in golden/crashes are from real programs, which were started on damaged files.
"""

from __future__ import annotations

import dataclasses
import re
import time
from pathlib import Path
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.components.etcd import member_damage, member_wait
from kubeboot.components.load_balancer import haproxy
from kubeboot.config.spec import Snapshots
from kubeboot.engine import execute
from kubeboot.engine.step import Target
from kubeboot.engine.values import Values
from kubeboot.host import last_words
from kubeboot.host.model import Unit
from kubeboot.kube.clients.api import NoApi
from kubeboot.operations.doctor import crashes
from kubeboot.preflight.model import Finding
from kubeboot.steps import pod_logs, restarts, units, waits
from tests.engine.test_known_causes import EVERYTHING, GOLDEN, NOW, Machine, _timestamp, machine, named
from tests.every import every
from tests.fakes.healthy_cluster import well
from tests.fakes.host import FakeHost

LOGS = sorted((GOLDEN / "crashes").iterdir())
MANIFEST = b"""spec: {containers: [{image: etcd, command: [etcd, --name=cp-1, --data-dir=/var/lib/etcd,
  '--advertise-client-urls=https://192.0.2.11:2379', '--initial-advertise-peer-urls=https://192.0.2.11:2380']}]}
"""
SNAPSHOT = f"etcd-000002-{time.strftime('%Y%m%dT%H%M%S', time.gmtime(NOW - 3 * 3600))}Z.db"


def crashed(log: Path, members: int = 1) -> Machine:
    program = log.name.partition("-")[0]
    host = machine(*((program, line) for line in log.read_text().splitlines()))
    host.write("/etc/kubernetes/manifests/etcd.yaml", MANIFEST)
    host.write("/etc/kubernetes/manifests/kube-apiserver.yaml", b"{}")
    servers = (haproxy.server_line(f"192.0.2.{11 + number}:6443") for number in range(members))
    host.write(haproxy.CONFIG, "\n".join(servers).encode())
    for name in ("etcd-000001-20200101T000000Z.db", SNAPSHOT):
        host.write(f"{Snapshots().directory}/{name}", b"")
    return host


def examine(host: FakeHost, name: str) -> Finding:
    (finding,) = crashes.with_causes(dataclasses.replace(well(), host=host), [Finding(name, "", "")])
    return finding


@every("log", [log for log in LOGS if log.name.startswith("etcd")], ids=lambda log: log.stem)
def test_damaged_etcd_data_is_named_with_the_command_for_the_number_of_members(log: Path) -> None:
    assert named(crashed(log), EVERYTHING) in ("etcd-corrupt", "etcd-database")
    alone, among = examine(crashed(log), "Etcd"), examine(crashed(log, 3), "Etcd")
    assert "etcd's data is damaged" in alone.message
    assert SNAPSHOT in alone.hint and "3h old" in alone.hint and "reset" not in alone.hint
    assert "`kubeboot up`" in among.hint and not re.search("reset|restore", among.hint)
    assert member_damage.from_log(
        "\n".join(last_words.of(log.read_text().splitlines(), member_damage.LINES)), "1"
    )


@every("log", [log for log in LOGS if log.name.startswith("containerd")], ids=lambda log: log.stem)
def test_the_same_damage_in_containerd_is_not_attributed_to_etcd(log: Path) -> None:
    assert named(crashed(log), EVERYTHING) == "containerd-database"


def test_doctor_reads_the_journal_of_a_unit_that_crashes() -> None:
    host = crashed(GOLDEN / "crashes/containerd-root-page.txt")
    with mock.patch.object(FakeHost, "unit", lambda _, name: Unit(name, active="activating")):
        assert "containerd's database is damaged" in examine(host, "Unit-containerd").message


def test_errors_that_a_program_survived_and_earlier_runs_are_not_its_last_words() -> None:
    assert last_words.of(["survived", "a", "panic: b", "x", "y", "z"], 2) == ["a", "panic: b", "y", "z"]
    journal = "Started x\npanic: old\nMain process exited\nStarted x\nnew\nMain process exited\nStarted x"
    assert last_words.of_unit(journal, 2) == ["new", "Main process exited"]


def wait(
    host: FakeHost, condition: member_wait.MemberReady | restarts.StaticPodReady
) -> errors.KubebootError:
    step = waits.Await(id="wait", title="Wait", on="cp-1", condition=condition)
    run = mock.Mock(values=Values(), stop=None, **{"failed.is_set.return_value": False})
    with (
        mock.patch.object(execute, "FAILURE_CHECK_INTERVAL", 0.0),
        mock.patch.object(type(condition), "unmet_reason", return_value="not yet"),
        mock.patch.object(restarts, "now", return_value=NOW),
        pytest.raises(errors.KubebootError) as caught,
    ):
        execute.wait_for(step, condition, Target(host, NoApi()), run)
    return caught.value


@pytest.mark.parametrize("damage", ["root-page", "leaf-keys", "wal"])
def test_a_timeout_names_the_snapshot(damage: str) -> None:
    host = crashed(GOLDEN / f"crashes/etcd-3.7-{damage}.txt")
    assert SNAPSHOT in str(wait(host, member_wait.MemberReady("cp-1", "192.0.2.11", 0.01)).hint)


def with_runs(*runs: tuple[str, int, float | None]) -> FakeHost:
    host = Machine()
    for pod, number, age in runs:
        line = "" if age is None else f"{_timestamp(NOW - age)} stderr F Error: bad\n"
        host.write(f"/var/log/pods/kube-system_etcd-cp-1_{pod}/etcd/{number}.log", line.encode())
    return host


@pytest.mark.parametrize(("age", "reason"), [(20.0, "KB_TIMEOUT"), (0.0, "KB_NOT_CONVERGED")])
def test_only_crashes_during_a_wait_end_it(age: float, reason: str) -> None:
    host = with_runs(("old", 11, age), ("old", 12, None))
    assert wait(host, restarts.StaticPodReady("cp-1", "etcd", 0.05)).reason == reason


def test_the_restarts_of_a_former_pod_do_not_count() -> None:
    host = with_runs(("old", 11, 20.0), ("old", 12, None), ("new", 0, 1.0))
    assert pod_logs.count_crashes(host, "cp-1", "etcd").restarts == 0


def test_a_units_count_starts_again_when_it_is_restarted() -> None:
    host = mock.Mock(**{"unit.return_value": Unit("x.service", active="activating", restarts=11)})
    units.restart(host, "x.service")
    assert [call[0] for call in host.method_calls] == ["unit", "reset_failed", "restart"]
