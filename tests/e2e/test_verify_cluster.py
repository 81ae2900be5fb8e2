"""`verify` passes on a sound cluster, leaves nothing behind, and finds faults that no pod's status shows."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.e2e.support import wildcard
from tests.e2e.support.harness import Lab, Machine, eventually
from tests.e2e.support.kube import kubectl
from tests.e2e.support.verifying import FAULTS, leftovers, verify
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=2)]


def stop_a_run(cp: Machine, signal: str) -> None:
    cp.run("systemd-run", "--unit=verify", "--collect", "kubeboot", "verify")
    eventually("the test pods", 60, lambda: any("pod/" in line for line in leftovers(cp)))
    cp.run("systemctl", "kill", f"--signal={signal}", "verify")
    eventually("its end", 90, lambda: cp.run("systemctl", "is-active", "verify", check=False).code)


def test_a_new_hardened_cluster_passes_at_once(lab: Lab) -> None:
    kubeboot(lab, "up", "--profile=hardened")
    print(kubeboot(lab, "verify").out)


def test_it_passes_twenty_times_in_a_row(cp: Machine) -> None:
    for _ in range(20):
        verify(cp)


def test_two_runs_do_not_disturb_each_other(lab: Lab, cp: Machine) -> None:
    with ThreadPoolExecutor() as pool:
        first = pool.submit(kubeboot, lab, "verify")
        eventually("the first run", 60, lambda: leftovers(cp))
        cp.run("kubeboot", "verify")
        first.result()


def test_ctrl_c_leaves_nothing(cp: Machine) -> None:
    stop_a_run(cp, "INT")
    assert leftovers(cp) == []


def test_the_next_run_removes_what_a_kill_has_left(cp: Machine) -> None:
    stop_a_run(cp, "KILL")
    assert leftovers(cp)
    verify(cp)


@pytest.mark.parametrize("name", FAULTS)
def test_a_fault_is_found_on_its_node(lab: Lab, cp: Machine, name: str) -> None:
    fault, node = FAULTS[name], lab["worker-2"]
    node.run("sh", "-ec", fault.seed)
    try:
        failures = json.loads(kubeboot(lab, "verify", "-o", "json", code=1).out)["failures"]
        kubectl(cp, "wait", "pods", "--all", "-A", "--for=condition=Ready", "--timeout=0")
    finally:
        node.run("sh", "-ec", fault.repair)
    print(json.dumps(failures, indent=1))
    assert {each["node"] for each in failures} == {node.name}
    (found,) = (each for each in failures if each["check"] == fault.check)
    assert fault.cause in json.dumps((found["message"], found["causes"]))


def test_the_repaired_cluster_passes(cp: Machine) -> None:
    verify(cp)


def test_a_wildcard_search_domain_is_kept_from_pods(lab: Lab, cp: Machine, tmp_path: Path) -> None:
    nodes = [cp, lab["worker-1"], lab["worker-2"]]
    with wildcard.served(cp, nodes):
        wildcard.decide_in_existing_cluster(lab, cp, tmp_path)
        kubeboot(lab, "down", "--yes")
        wildcard.create_cluster(lab, cp, nodes)
