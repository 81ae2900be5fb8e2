"""The user's own check runs before each machine, until it succeeds."""

from __future__ import annotations

import pytest

from tests.fleet.workloads.scenes import (
    LIMIT,
    REBOOT,
    Operation,
    evicted_from,
    for_operations,
    require_stop,
    web,
)

pytestmark = [pytest.mark.sim, pytest.mark.slow]
CHECK = "--health-check 'ceph health'"
EXPECTED = {"up --yes": ["w-1", "w-2"], "node remove w-1": ["w-1"]}


@for_operations("reboot remove", "upgrade replace restart update switch adopt")
def test_the_check_runs_before_each_machine_is_disrupted(operation: Operation) -> None:
    cluster = operation.cluster(web())
    kubelets = {name: cluster[name].programs["kubelet"] for name in cluster.names}
    calls = []

    def shell(command: str, machine: str) -> tuple[int, str]:
        is_untouched = cluster[machine].programs.get("kubelet") is kubelets.get(machine)
        calls.append(
            (machine, command, is_untouched and machine not in cluster.cordoned, cluster.serving("web"))
        )
        return 0, ""

    cluster.centre.shell = shell
    operation.run(cluster, f"{CHECK} --dry-run")
    assert not calls
    operation.run(cluster, CHECK).require_success()
    expected = EXPECTED.get(operation.line, cluster.names)
    assert set(calls) >= {(name, "ceph health", True, 3) for name in expected}, calls


@pytest.mark.long
def test_the_check_is_repeated_until_it_succeeds() -> None:
    cluster, results = REBOOT.cluster(), [(0, ""), *5 * [(1, "HEALTH_WARN")]]
    cluster.centre.shell = lambda *_: results.pop()
    report = REBOOT.run(cluster, f"--limit w-1 {CHECK}").require_success()
    assert not results and report.disrupted("reboot") == ["w-1"] and "HEALTH_WARN" in report.text


@for_operations("reboot", "replace upgrade restart adopt")
@pytest.mark.parametrize("options", ["", pytest.param("--no-workload-wait", marks=pytest.mark.long)])
def test_a_failing_check_stops_the_run_before_its_machine(operation: Operation, options: str) -> None:
    cluster = operation.cluster(web())
    cluster.centre.shell = lambda _, machine: (1, "HEALTH_ERR") if machine == "w-2" else (0, "")
    report = operation.run(cluster, f"{CHECK} {LIMIT} {options}")
    require_stop(report, operation, "KB_HEALTH_CHECK", "HEALTH_ERR")
    assert "w-2" not in (*evicted_from(report), *report.stopped("kubelet")) and not cluster.cordoned
    cluster.centre.shell = lambda *_: (0, "")
    operation.run(cluster, CHECK).require_success()


@pytest.mark.long
@for_operations("reboot restart")
def test_the_skipped_machines_name_the_one_at_which_the_run_stopped(operation: Operation) -> None:
    cluster = operation.cluster()
    cluster.centre.shell = lambda _, machine: (1, "HEALTH_ERR") if machine == "w-1" else (0, "")
    report = operation.run(cluster, f"{CHECK} {LIMIT}")
    require_stop(report, operation, "KB_HEALTH_CHECK")
    assert [report.states[name] for name in ("w-1", "w-2", "w-3")] == ["failed", "skipped", "skipped"]
    skipped = (each for each in report.last["hosts"] if each["state"] == "skipped")
    assert {each["message"] for each in skipped} == {"the run stopped at w-1"}


@pytest.mark.long
def test_a_run_with_nothing_to_do_runs_no_check() -> None:
    cluster = REBOOT.cluster(web())
    cluster.centre.shell = lambda *_: (1, "HEALTH_ERR")
    cluster.run(f"up {CHECK} {LIMIT}").require_success()
    cluster.run(f"os reboot --if-needed {CHECK} {LIMIT}").require_success()
