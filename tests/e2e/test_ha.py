"""Three control planes and a worker: concurrent joins, failures, and replacement of the first machine."""

from __future__ import annotations

import dataclasses
import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.bench import failover_cold, failover_leaders, failover_probe, failover_trial
from tests.bench.failover_cluster import Cluster
from tests.bench.failover_events import EVENTS, power_off
from tests.bench.failover_probe import Place
from tests.bench.prober import MODES
from tests.e2e.support.harness import Lab, eventually, members
from tests.e2e.support.kube import kubectl
from tests.e2e.support.on_machine import NAMES, servers

pytestmark = [pytest.mark.cluster, pytest.mark.machines(control_planes=4, workers=1)]

CHEAP = (
    "apiserver-killed", "apiserver-hung", "etcd-killed-leader", "haproxy-killed", "freeze-follower",
    "no-packets-leader",
)  # fmt: skip
"""One failure of each kind. tests/run --chaos runs all of them, as many times as their targets specify."""
SLACK = 3.0
"""Multiplier for the targets, as the test host may be slow or busy. tests/run --chaos uses exact targets."""
GAP = SLACK * 5.0
"""Maximum seconds between two acknowledged writes while a control plane dies."""


@pytest.fixture(scope="module")
def first(lab: Lab) -> list[str]:
    """Run `init`, and return the join commands that it prints for a worker and a control plane."""
    began = time.monotonic()
    lines = lab["cp-1"].run("kubeboot", "init", "--upload-certs").out.splitlines()
    print(f"init: {time.monotonic() - began:.1f} s")
    return lines


def test_two_control_planes_and_a_worker_join_at_the_same_time(lab: Lab, first: list[str]) -> None:
    worker, control_plane = (line.split() for line in first)

    def join(name: str) -> float:
        began = time.monotonic()
        lab[name].run(*(worker if name.startswith("worker") else control_plane))
        return time.monotonic() - began

    names = ("cp-2", "cp-3", "worker-1")
    with ThreadPoolExecutor(len(names)) as pool:
        took = dict(zip(names, pool.map(join, names), strict=True))
    print("joins:", ", ".join(f"{name} {seconds:.1f} s" for name, seconds in took.items()))
    assert members(lab["cp-2"]) == dict.fromkeys(NAMES, True)
    nodes = json.loads(kubectl(lab["cp-3"], "get", "nodes", "-o", "json"))["items"]
    ready = {
        n["metadata"]["name"]: next(c["status"] for c in n["status"]["conditions"] if c["type"] == "Ready")
        for n in nodes
    }
    assert ready == dict.fromkeys((*NAMES, "worker-1"), "True")


def test_a_control_plane_that_joins_again_changes_nothing(lab: Lab, first: list[str]) -> None:
    done = lab["cp-2"].run(*first[1].split())
    assert "nothing" in (done.out + done.err).lower(), done.err


def test_every_machine_uses_every_control_plane_within_90_seconds(lab: Lab, first: list[str]) -> None:
    every = {f"{lab[name].address}:6443" for name in NAMES}
    machines = [lab[name] for name in (*NAMES, "worker-1")]
    took = eventually("all in use", 90, lambda: all(servers(machine) == every for machine in machines))
    print(f"every haproxy has every server after {took:.0f} s more")
    for machine in machines:
        where = "https://127.0.0.1:8443/readyz"
        pki = "/etc/kubernetes/pki/ca.crt"
        assert machine.run("curl", "-sS", "--cacert", pki, where).out == "ok"


def test_a_token_minted_by_one_api_server_passes_review_at_the_others(lab: Lab, first: list[str]) -> None:
    token = kubectl(lab["cp-1"], "create", "token", "default").strip()
    review = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}}
    for name in NAMES:
        server = f"--server=https://{lab[name].address}:6443"
        argv = ("create", "-o", "json", "-f", "-")
        said = json.loads(kubectl(lab[name], server, *argv, stdin=json.dumps(review).encode()))
        assert said["status"]["authenticated"], name


@pytest.fixture(scope="module")
def cluster(lab: Lab) -> Cluster:
    return Cluster.of(lab.name, (*NAMES, "worker-1"))


@pytest.mark.parametrize("name", CHEAP)
def test_writes_continue_during_a_failure(cluster: Cluster, first: list[str], name: str) -> None:
    event = next(event for event in EVENTS if event.name == name)
    bar = SLACK * event.bar
    patient = dataclasses.replace(event, bar=bar, window=max(event.window, bar + 1))
    found = failover_trial.trial(cluster, patient, 1, print)
    assert not found.problems


def test_dead_leaders_are_replaced_and_a_deployment_scales_up(
    cluster: Cluster, first: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    for bar in ("LEADER_BAR", "SCALED_BAR"):
        monkeypatch.setattr(failover_leaders, bar, SLACK * getattr(failover_leaders, bar))
    found = failover_leaders.trial(cluster, 1, print)
    assert not [problem for measured in found for problem in measured.problems]


def test_all_machines_recover_automatically_from_a_power_loss(
    lab: Lab, cluster: Cluster, first: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failover_cold, "BAR", SLACK * failover_cold.BAR)
    found = failover_cold.trial(cluster, 2, print)
    for machine in lab.machines:
        machine.host.close()  # these connections were lost with their machines
    assert not found.problems


def test_coredns_runs_on_more_than_one_machine(lab: Lab, first: list[str]) -> None:
    wanted = ("get", "pods", "-n", "kube-system", "-l", "k8s-app=kube-dns", "-o")
    hosts = kubectl(lab["cp-2"], *wanted, "jsonpath={.items[*].spec.nodeName}").split()
    assert len(hosts) == 2 == len(set(hosts))


def test_writes_continue_when_the_first_machine_dies(cluster: Cluster, first: list[str]) -> None:
    places = tuple(Place(name, mode) for name in ("worker-1", "cp-2") for mode in MODES)
    dying = cluster.machine("cp-1")
    for seen in failover_probe.during(cluster, places, lambda: power_off(dying), 10.0, "cp-2"):
        print(f"{seen.place}: {len(seen.acknowledged)} writes, longest gap {seen.gap:.2f} s")
        assert seen.gap <= GAP and not seen.lost


def test_a_reset_that_would_break_quorum_is_refused(lab: Lab, first: list[str]) -> None:
    done = lab["cp-3"].run("kubeboot", "reset", "--yes", check=False)
    assert done.code != 0 and "KB_ETCD_QUORUM" in done.err, done.err
    assert "node remove" in done.err
    assert members(lab["cp-2"]) == dict.fromkeys(NAMES, True)
    assert kubectl(lab["cp-3"], "get", "--raw", "/readyz") == "ok"


def test_the_dead_machine_is_removed(lab: Lab, first: list[str]) -> None:
    done = lab["cp-2"].run("kubeboot", "node", "remove", "cp-1", "--force")
    assert "of which 0 can fail" in done.err
    assert members(lab["cp-2"]) == {"cp-2": True, "cp-3": True}
    names = kubectl(lab["cp-3"], "get", "nodes", "-o", "name").split()
    assert sorted(names) == ["node/cp-2", "node/cp-3", "node/worker-1"]
    info = kubectl(lab["cp-3"], "get", "configmap", "cluster-info", "-n", "kube-public", "-o", "yaml")
    assert lab["cp-1"].address not in info and lab["cp-2"].address in info


def test_a_new_machine_replaces_the_dead_control_plane(lab: Lab, first: list[str]) -> None:
    cp = lab["cp-3"]
    key = cp.run("kubeboot", "certs", "upload").out
    argv = ("kubeboot", "token", "create", "--print-join-command", "--certificate-key-file", "-")
    command = cp.run(*argv, stdin=key.encode()).out.split()
    began = time.monotonic()
    lab["cp-4"].run(*command)
    print(f"a control plane joined in {time.monotonic() - began:.1f} s")
    assert members(lab["cp-4"]) == {"cp-2": True, "cp-3": True, "cp-4": True}
    every = {f"{lab[name].address}:6443" for name in ("cp-2", "cp-3", "cp-4")}
    machines = [machine for machine in lab.machines if machine.name != "cp-1"]
    took = eventually("all in use", 90, lambda: all(servers(machine) == every for machine in machines))
    print(f"every haproxy sends to it {took:.0f} s later")


def test_removing_a_running_worker_drains_it_and_respects_disruption_budgets(
    lab: Lab, first: list[str]
) -> None:
    cp, app = lab["cp-4"], failover_leaders.NAME
    kubectl(cp, "apply", "-f", "-", stdin=json.dumps(failover_leaders.DEPLOYMENT).encode())
    kubectl(cp, "create", "poddisruptionbudget", app, f"--selector=app={app}", "--min-available=1")
    kubectl(cp, "wait", f"deployment/{app}", "--for=condition=Available", "--timeout=180s")
    held = cp.run("kubeboot", "node", "remove", "worker-1", "--drain-timeout", "3s", check=False)
    assert held.code != 0 and "KB_DRAIN" in held.err and f"default/{app}-" in held.err, held.err
    assert f"disruption budget {app}" in held.err, held.err
    assert "node/worker-1" in kubectl(cp, "get", "nodes", "-o", "name").split()
    kubectl(cp, "delete", "poddisruptionbudget", app)
    cp.run("kubeboot", "node", "remove", "worker-1")
    assert "node/worker-1" not in kubectl(cp, "get", "nodes", "-o", "name").split()
    left = ("get", "pods", "-A", "--field-selector=spec.nodeName=worker-1", "-o", "name")
    assert kubectl(cp, *left) == ""


def test_reset_removes_a_control_plane_from_etcd_and_the_cluster(lab: Lab, first: list[str]) -> None:
    lab["cp-3"].run("kubeboot", "reset", "--yes")
    assert members(lab["cp-4"]) == {"cp-2": True, "cp-4": True}
    assert "node/cp-3" not in kubectl(lab["cp-4"], "get", "nodes", "-o", "name").split()
