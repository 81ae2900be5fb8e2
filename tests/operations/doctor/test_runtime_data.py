"""If a system pod has no running container, the cause is in containerd's data or the kubelet's journal.

The kubelet's messages in tests/golden/log-lines.txt were recorded after each loss of containerd's data.
"""

from __future__ import annotations

import json

import pytest

from kubeboot.engine.diagnosis import FailedWait
from kubeboot.host.model import LostData
from kubeboot.steps import pod_logs
from tests.engine.test_known_causes import FAULTS, machine, named
from tests.fakes.datacentre.centre import DataCentre

OVERLAY = "/var/lib/containerd/io.containerd.snapshotter.v1.overlayfs"
MESSAGES = [fault.text for fault in FAULTS if fault.id == "containerd-files"]
NOISE = [("kubelet", f'"Error getting the current node from lister" attempt={n}') for n in range(300)]
OLD_CRASH = ("etcd", "walpb: crc mismatch")
WAIT = FailedWait("etcd to answer", "connection refused", seconds=240.0)


@pytest.mark.parametrize("message", MESSAGES, ids=range(len(MESSAGES)))
def test_the_kubelets_message_is_the_cause_and_not_the_pods_last_log(message: str) -> None:
    host = machine(OLD_CRASH, ("kubelet", message), *NOISE, runs=True)
    assert named(host, WAIT) == "containerd-files"
    quoted = pod_logs.last_log_lines(host, "cp-1", ("etcd",))
    assert message in quoted and "its log is old" in quoted and "crc" not in quoted


def test_a_crash_after_a_failed_start_is_the_cause() -> None:
    crash = '"Error syncing pod, skipping" err="failed with CrashLoopBackOff: a" pod="kube-system/etcd-cp-1"'
    host = machine(
        OLD_CRASH, ("kubelet", MESSAGES[0].replace("stat parent", "x")), ("kubelet", crash), runs=True
    )
    assert "crc" in pod_logs.last_log_lines(host, "cp-1", ("etcd",))


@pytest.mark.parametrize(("age", "is_old"), [(5.0, False), (600.0, True)])
def test_an_old_log_is_marked(age: float, is_old: bool) -> None:
    quoted = pod_logs.last_log_lines(machine(OLD_CRASH, age=age), "cp-1", ("etcd",))
    assert ("an old log, which ended 10 min ago" in quoted, "kubelet:" in quoted) == (is_old, is_old)


@pytest.mark.sim
@pytest.mark.slow
def test_lost_files_are_named_and_repaired_and_a_damaged_database_is_left_to_the_user() -> None:
    centre = DataCentre()
    centre.run("init", on="cp-1").require_success()
    centre["cp-1"].lost_data = (LostData(f"{OVERLAY}/snapshots"),)
    findings = json.loads(centre.run("doctor -o json", on="cp-1").out)["findings"]
    (cause,) = (each for each in findings if each["level"] == "error" and not each["cause"])
    assert f"{OVERLAY}/snapshots" in cause["message"] and "kubeboot init" in cause["hint"]
    centre.run("init", on="cp-1").require_success()
    assert not centre["cp-1"].lost_data

    centre["cp-1"].lost_data = (LostData(f"{OVERLAY}/metadata.db", is_database=True),)
    result = centre.run("init", on="cp-1")
    assert (
        result.code and "metadata.db is damaged" in result.text and "cd /var/lib/containerd &&" in result.text
    )
