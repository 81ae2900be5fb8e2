"""An operator builds a highly available cluster by hand, and keeps its secrets off the command line.

The cluster survives a failure of each component. Then a dead control plane is replaced, and machines leave.
"""

from __future__ import annotations

import dataclasses
import json
import secrets
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.bench import failover_cold, failover_leaders, failover_trial
from tests.bench.failover_cluster import Cluster
from tests.bench.failover_events import EVENTS, power_off
from tests.e2e.support import canaries
from tests.e2e.support.control_planes import await_in_use, control_plane_join_command
from tests.e2e.support.harness import (
    Lab,
    Machine,
    eventually,
    members,
)
from tests.e2e.support.kube import KUBECTL, kubectl, ready
from tests.e2e.support.on_machine import NAMES, join_command

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=4, workers=1)]

CHEAP = ("apiserver-hung", "etcd-killed-leader", "haproxy-killed", "no-packets-leader")
"""One failure of each component. tests/run --chaos runs all failures, and repeats them."""
SLACK = 3.0
"""Multiplier for the targets, as the test host may be slow or busy. tests/run --chaos uses exact targets."""


@pytest.fixture(scope="module")
def cluster(lab: Lab) -> Cluster:
    return Cluster.of(lab.name, (*NAMES, "worker-1"))


@pytest.fixture(scope="module")
def confidential() -> set[bytes]:
    """Collect the cluster's tokens and keys."""
    return set()


def test_machines_join_at_the_same_time_and_no_secret_leaks(
    lab: Lab, cp: Machine, cluster: Cluster, confidential: set[bytes]
) -> None:
    token, key = secrets.token_hex(8).encode(), secrets.token_hex(32).encode()
    with_key = ("--certificate-key-file", "/root/key")
    for name in NAMES:
        lab[name].run("install", "-m", "600", "/dev/stdin", "/root/key", stdin=key)

    def join(name: str) -> None:
        words = join_command(cp)
        at = words.index("--token")
        lab[name].run("install", "-m", "600", "/dev/stdin", "/root/token", stdin=words[at + 1].encode())
        confidential.add(words[at + 1].partition(".")[2].encode())
        words[at : at + 2] = ["--token-file", "/root/token"]
        lab[name].run(*words, *(("--control-plane", *with_key) if name in NAMES else ()))

    roots = [cluster.machine(name).root for name in cluster.members]
    with canaries.watching(*roots) as shown, ThreadPoolExecutor() as pool:
        cp.run("kubeboot", "init", "--upload-certs", *with_key, "--token-file", "-", stdin=b"abcdef." + token)
        confidential.add(cp.run("kubeboot", "certs", "upload").out.strip().encode())
        cp.run("kubeboot", "certs", "upload", *with_key)
        list(pool.map(join, ("cp-2", "cp-3", "worker-1")))
        cp.run("kubeboot", "etcd", "snapshot", "save", "/root/etcd.db")
    assert members(lab["cp-2"]) == dict.fromkeys(NAMES, True)
    assert ready(lab["cp-3"]) == dict.fromkeys((*NAMES, "worker-1"), "True")
    confidential.update((token, key), canaries.keys(lab))
    assert len(confidential) > 80 and any(b"--token-file" in words for words in shown)
    assert [words for words in shown if any(secret in words for secret in confidential)] == []
    for name in ("cp-1", "cp-2", "worker-1"):
        assert canaries.leaks(lab[name], confidential) == [], name


def test_every_machine_finds_every_control_plane(lab: Lab) -> None:
    await_in_use(lab, *NAMES)


@pytest.mark.parametrize("name", CHEAP)
def test_writes_continue_during_a_failure(cluster: Cluster, name: str) -> None:
    event = next(event for event in EVENTS if event.name == name)
    bar = SLACK * event.bar
    patient = dataclasses.replace(event, bar=bar, window=max(event.window, bar + 1))
    found = failover_trial.trial(cluster, patient, 1, print)
    assert not found.problems


def test_dead_leaders_are_replaced_and_a_deployment_scales_up(cluster: Cluster) -> None:
    assert all(each.seconds <= SLACK * each.bar for each in failover_leaders.trial(cluster, 1, print))


def test_all_machines_recover_automatically_from_a_power_loss(lab: Lab, cluster: Cluster) -> None:
    found = failover_cold.trial(cluster, 2, print)
    for machine in lab.machines:
        machine.host.close()  # these connections were lost with their machines
    assert found.seconds <= SLACK * found.bar


def test_coredns_runs_on_more_than_one_machine(lab: Lab) -> None:
    wanted = ("get", "pods", "-n", "kube-system", "-l", "k8s-app=kube-dns", "-o")
    hosts = kubectl(lab["cp-2"], *wanted, "jsonpath={.items[*].spec.nodeName}").split()
    assert len(hosts) == 2 == len(set(hosts))


def test_a_reset_that_would_break_quorum_is_refused(lab: Lab, cluster: Cluster) -> None:
    power_off(cluster.machine("cp-1"))
    probe = (*KUBECTL, "get", "--raw", "/readyz")
    eventually("the API", 60, lambda: lab["cp-3"].run(*probe, check=False).code == 0)
    done = lab["cp-3"].run("kubeboot", "reset", "--yes", check=False)
    assert done.code != 0 and "KB_ETCD_QUORUM" in done.err and "node remove" in done.err, done.err
    assert members(lab["cp-2"]) == dict.fromkeys(NAMES, True)
    assert lab["cp-3"].run(*probe).out == "ok"


def test_a_new_machine_replaces_the_dead_control_plane(lab: Lab) -> None:
    lab["cp-2"].run("kubeboot", "node", "remove", "cp-1", "--force")
    lab["cp-4"].run(*control_plane_join_command(lab["cp-3"]))
    assert members(lab["cp-4"]) == {"cp-2": True, "cp-3": True, "cp-4": True}
    await_in_use(lab, "cp-2", "cp-3", "cp-4")


def test_removing_a_running_worker_drains_it_and_respects_disruption_budgets(lab: Lab) -> None:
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


def test_reset_removes_a_control_plane_from_etcd_and_the_cluster(lab: Lab) -> None:
    lab["cp-3"].run("kubeboot", "reset", "--yes")
    assert members(lab["cp-4"]) == {"cp-2": True, "cp-4": True}
    assert "node/cp-3" not in kubectl(lab["cp-4"], "get", "nodes", "-o", "name").split()


def test_reset_leaves_no_secret(lab: Lab, confidential: set[bytes]) -> None:
    lab["worker-1"].run("kubeboot", "reset", "--yes")
    assert canaries.leaks(lab["cp-3"], confidential) == canaries.leaks(lab["worker-1"], confidential) == []
