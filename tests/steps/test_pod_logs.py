"""A crash-looping static pod is distinguished from one that has exited several times over its lifetime."""

from __future__ import annotations

import datetime

import pytest

from kubeboot.engine.step import View
from kubeboot.engine.values import Values
from kubeboot.steps import restarts
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

LOGS = "/var/log/pods/kube-system_kube-scheduler-cp-1_1/kube-scheduler"
REFUSED = "2026-12-21T18:58:00.100000001Z stderr F Error: unknown flag: --foo\n"
LOST = """\
2026-12-21T18:57:10.156382001Z stderr F I1221 server.go:1] "Serving securely"
2026-12-21T18:57:56.079734001Z stderr F E1221 server.go:337] "Leaderelection lost"
"""
STARTED = "2026-12-21T18:58:10.157409001Z stderr F I1221 server.go:1] started\n"


@pytest.mark.parametrize(("logs", "crashes"), [
    ({"2.log": REFUSED, "3.log": REFUSED}, True),
    ({"1.log": REFUSED, "2.log": REFUSED}, False),  # this may be its first back-off
    ({"2.log": LOST, "3.log": STARTED}, False),
    ({"8.log": STARTED, "9.log": LOST}, False),
])  # fmt: skip
def test_only_a_component_that_repeatedly_exits_soon_after_starting_is_crash_looping(
    logs: dict[str, str], crashes: bool
) -> None:
    host = FakeHost("cp-1")
    for name, text in logs.items():
        host.mkdir(LOGS)
        host.write(f"{LOGS}/{name}", text.encode())
    error = restarts.pod_crash_error(host, "cp-1", "kube-scheduler")
    assert (error is not None) is crashes


@pytest.mark.parametrize(("kubelet_start", "crashes"), [("18:57:00", True), ("18:58:05", False)])
def test_short_runs_before_the_kubelet_started_are_not_crashes(
    kubelet_start: str, crashes: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    host, since = FakeHost("cp-1"), datetime.datetime.fromisoformat(f"2026-12-21T{kubelet_start}Z")
    host.mkdir(LOGS)
    host.write(f"{LOGS}/2.log", REFUSED.encode())
    host.write(f"{LOGS}/3.log", STARTED.encode())
    monkeypatch.setattr(restarts, "process_start_time", lambda *_: since.timestamp())
    assert (restarts.pod_crash_error(host, "cp-1", "kube-scheduler") is not None) is crashes


def test_crashes_of_a_previous_pod_do_not_count_against_the_new_pod() -> None:
    host = FakeHost("cp-1")
    for path, text in ((f"{LOGS}/4.log", REFUSED), (f"{LOGS.replace('cp-1_1', 'cp-1_0')}/0.log", STARTED)):
        host.mkdir(path.rpartition("/")[0])
        host.write(path, text.encode())
    assert restarts.pod_crash_error(host, "cp-1", "kube-scheduler") is None


@pytest.mark.parametrize(("uid", "reported", "is_ready"), [("1", 3, True), ("1", 2, False), ("2", 2, True)])
def test_the_readiness_of_an_earlier_run_does_not_count(uid: str, reported: int, is_ready: bool) -> None:
    """The scheduler loses its Lease while the only API server restarts, so its status is reported late."""
    host = FakeHost("cp-1")
    files = {
        "/etc/kubernetes/manifests/kube-scheduler.yaml": "kind: Pod",
        f"{LOGS}/2.log": LOST,
        f"{LOGS}/3.log": STARTED,
    }
    for path, text in files.items():
        host.mkdir(path.rpartition("/")[0])
        host.write(path, text.encode())
    metadata = {
        "name": "kube-scheduler-cp-1",
        "namespace": "kube-system",
        "annotations": {"kubernetes.io/config.hash": uid},
    }
    status = {"containerStatuses": [{"name": "kube-scheduler", "ready": True, "restartCount": reported}]}
    api = FakeApi({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "status": status})
    reason = restarts.StaticPodReady("cp-1", "kube-scheduler").unmet_reason(View(host, api), Values())
    assert (reason is None) == is_ready
