"""An operator maintains a cluster, and its applications keep running.

A CloudNativePG database and slowly starting pods go through a reboot of all machines and a minor upgrade.
The only API server reboots too, and a rollout is in progress at its turn and at the first worker's.
Then worker-4 replaces worker-1. Pods that cannot start again, StatefulSets that could not bring a pod back,
and attached volumes stop further maintenance.
"""

from __future__ import annotations

import collections
import concurrent.futures
import json
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e.support import applications, cloudnative_pg, postgres_writer, ready_pods
from tests.e2e.support.applications import FULL, HIDDEN, VISIBLE
from tests.e2e.support.harness import Done, Lab, Machine, eventually
from tests.e2e.support.kube import apply, get, items, kubectl, nodes, ready, versions
from tests.e2e.support.power import count_reboots, power, start_after_reboots
from tests.e2e.support.restoring import write_inventory
from tests.e2e.support.upgrading import NEW, make_old_cluster
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=4, since="1.36")]

FIRST = ("cp-1", "worker-1", "worker-2", "worker-3")
LATER = ("cp-1", "worker-2", "worker-3", "worker-4")
SLOW, AGENT = applications.slow("slow", 20), applications.slow("agent", 30)
ROLLING = applications.slow("rolling", 20)
ONE_AT_A_TIME = '{"spec": {"strategy": {"rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}}}}'
MEMBERS = applications.slow("members", 1)
_PROBED_PORT = "/spec/template/spec/containers/0/readinessProbe/httpGet/port"
NEVER_READY = json.dumps([{"op": "replace", "path": _PROBED_PORT, "value": 81}])
ATTACHMENT = """
apiVersion: storage.k8s.io/v1
kind: VolumeAttachment
metadata: {name: disk}
spec: {attacher: lab.example, nodeName: worker-4, source: {persistentVolumeName: disk}}
"""


@pytest.fixture(scope="module")
def hosts(lab: Lab, place: Path) -> Path:
    return write_inventory(lab, place / "first.json", *FIRST)


@pytest.fixture(scope="module")
def later_hosts(lab: Lab, place: Path) -> Path:
    return write_inventory(lab, place / "later.json", *LATER)


def places(cp: Machine, *of: applications.Application) -> dict[str, str]:
    """Return the Node of each pod that is not terminating, by the pod's name."""
    found = (pod for pod in applications.pods(cp, *of) if "deletionTimestamp" not in pod["metadata"])
    return {pod["metadata"]["name"]: pod["spec"].get("nodeName", "") for pod in found}


def taints(cp: Machine, node: str) -> list[str]:
    return [each["key"].rpartition("/")[2] for each in get(cp, "node", node)["spec"].get("taints", ())]


def names_cause(output: str, obstacle: applications.Obstacle) -> bool:
    """Return whether the cause follows the Deployment's name, before the next Deployment or line."""
    name = f"{obstacle.application.namespace}/{obstacle.application.name}"
    return any(re.match(f"{name}.*({obstacle.cause})", each) for each in output.split("Deployment "))


@contextmanager
def with_two_replicas_ready(cp: Machine, *of: applications.Application) -> Iterator[None]:
    """Assert that the block disrupts each application, but one pod at a time, and leaves all three ready."""
    with ready_pods.watching(cp) as watch:
        yield
        assert ready_pods.count(applications.pods(cp, *of)) == {each.name: 3 for each in of}
    assert {each.name: watch.fewest[each.name] for each in of} == {each.name: 2 for each in of}


@contextmanager
def without_lost_rows(lab: Lab, cp: Machine, command: str) -> Iterator[None]:
    """Write to the database during the block. Assert that its primary moves, and that it keeps every row."""
    timeline = cloudnative_pg.timeline(cp)
    (last,) = cloudnative_pg.query(cp, "SELECT coalesce(max(number), 0) FROM written")
    servers = [(lab[name].address, cloudnative_pg.NODE_PORT) for name in FIRST]
    with postgres_writer.writing(servers, int(last) + 1) as writer:
        yield
        instances = items(cp, "pods", "-l", "cnpg.io/podRole=instance")
        assert sorted(pod["spec"]["nodeName"] for pod in instances if ready_pods.is_ready(pod)) == [
            *FIRST[1:]
        ]
    moves = cloudnative_pg.timeline(cp) - timeline
    print(
        f"{command}: {len(writer.acknowledged)} acknowledged writes, {moves} changes of the primary, "
        f"longest gap {writer.longest_gap:.1f} s"
    )
    stored = set(map(int, cloudnative_pg.query(cp, "SELECT number FROM written")))
    assert writer.acknowledged.keys() - stored == set()
    assert moves > 0 and len(writer.acknowledged) > 100


def roll_out_at_turn(cp: Machine, gate: Path, run: concurrent.futures.Future[Done]) -> None:
    """Open the gate that holds a machine's health check, once a replica of a new rollout is starting."""
    try:
        eventually(gate.name, 1200, lambda: run.done() or gate.with_suffix(".reached").exists(), every=1)
        if not run.done():
            kubectl(cp, "rollout", "restart", "deployment/rolling")
            eventually(
                "the rollout", 60, lambda: ready_pods.count(applications.pods(cp, ROLLING)).total() < 3
            )
    finally:
        gate.unlink()


def test_the_applications_start(lab: Lab, cp: Machine, place: Path, hosts: Path) -> None:
    start_after_reboots(lab)
    make_old_cluster(lab, place, hosts)
    apply(cp, AGENT.manifest("DaemonSet"))
    applications.deploy(cp, [SLOW], "worker-1", "worker-1", "worker-2")  # its cordons would move a primary
    applications.deploy(cp, [ROLLING], *FIRST[1:])
    kubectl(cp, "patch", "deployment/rolling", "--patch", ONE_AT_A_TIME)
    workers = [lab[name] for name in FIRST[1:]]
    cloudnative_pg.install(cp, workers)
    cloudnative_pg.create_database(cp, workers)
    states = "SELECT sync_state FROM pg_stat_replication"
    eventually("two replicas", 60, lambda: cloudnative_pg.query(cp, states) == ["quorum"] * 2, every=2)


def test_the_applications_survive_a_reboot_of_all_machines(
    lab: Lab, cp: Machine, hosts: Path, tmp_path: Path
) -> None:
    assert sorted(places(cp, SLOW).values()) == ["worker-1", "worker-1", "worker-2"]
    kubectl(cp, "rollout", "status", "daemonset/agent", "--timeout=120s")
    log, gates = tmp_path / "checked", [tmp_path / f"{name}.gate" for name in ("worker-1", "cp-1")]
    for gate in gates:
        gate.touch()
    own = f"{tmp_path}/$KUBEBOOT_MACHINE"
    passes_second_time = (
        f'touch "{own}.reached"; [ ! -e "{own}.gate" ] || exit 1; '
        f'echo "$KUBEBOOT_MACHINE" >>{log}; [ "$(grep -cx "$KUBEBOOT_MACHINE" {log})" -gt 1 ]'
    )
    reboot = ("os", "reboot", "--health-check", passes_second_time)
    with (
        without_lost_rows(lab, cp, "os reboot"),
        with_two_replicas_ready(cp, SLOW, AGENT, ROLLING),
        concurrent.futures.ThreadPoolExecutor() as background,
    ):
        run = background.submit(kubeboot, lab, *reboot, inventory=hosts)
        for gate in gates:
            roll_out_at_turn(cp, gate, run)
        print(run.result().err)
    assert count_reboots(lab, *FIRST) == [1] * 4
    assert collections.Counter(log.read_text().split()) == dict.fromkeys(FIRST, 2)
    kubectl(cp, "delete", "daemonset/agent", "deployment/rolling")


def test_the_applications_survive_a_minor_upgrade(lab: Lab, cp: Machine, hosts: Path) -> None:
    with without_lost_rows(lab, cp, "upgrade apply"), with_two_replicas_ready(cp, SLOW):
        print(kubeboot(lab, "upgrade", "apply", "1.37", inventory=hosts).err)
    assert versions(lab) == dict.fromkeys(FIRST, NEW)


def test_slow_replicas_survive_the_replacement_of_their_worker(
    lab: Lab, cp: Machine, later_hosts: Path
) -> None:
    cloudnative_pg.uninstall(cp)  # its local volume would block the removal
    kubectl(cp, "delete", "deployment/slow", "--cascade=foreground")
    applications.deploy(cp, [SLOW], "worker-1", "worker-1", "worker-1")
    with with_two_replicas_ready(cp, SLOW):
        print(kubeboot(lab, "up", "--yes", inventory=later_hosts).err)
    assert sorted(nodes(lab)) == [*LATER]
    kubectl(cp, "delete", "deployment/slow")


def test_obstacles_that_the_api_shows_refuse_the_reboot(lab: Lab, cp: Machine, later_hosts: Path) -> None:
    obstacles = (*VISIBLE, FULL)
    running = [each.application for each in obstacles]
    apply(cp, applications.POLICY)
    for each in obstacles:
        kubectl(cp, "create", "namespace", each.application.namespace)
        applications.run(cp, each.application.namespace, each.before)
    applications.deploy(cp, running, "worker-2", "worker-3")
    for each in obstacles:
        applications.run(cp, each.application.namespace, each.after)
    counted = "--for=jsonpath={.status.used.pods}=2"
    kubectl(cp, "wait", "resourcequotas", "--all", "--all-namespaces", counted, "--timeout=60s")
    before, rebooted = places(cp, *running), count_reboots(lab, *LATER)
    refusal = kubeboot(lab, "os", "reboot", inventory=later_hosts, code=3)
    for output in (refusal.out + refusal.err, cp.run("kubeboot", "doctor", check=False).out):
        print(output)
        assert [each.application.name for each in VISIBLE if not names_cause(output, each)] == []
        assert FULL.application.name not in output
    assert places(cp, *running) == before and count_reboots(lab, *LATER) == rebooted
    assert [name for name in LATER if "unschedulable" in taints(cp, name)] == []
    kubectl(cp, "delete", "namespace", *(each.namespace for each in running))


@pytest.mark.parametrize("second", ["worker-3", "worker-2"], ids=["on two Nodes", "on one Node"])
def test_a_replica_keeps_serving_until_hidden_obstacles_are_repaired(
    lab: Lab, cp: Machine, later_hosts: Path, second: str
) -> None:
    running, workers = [each.application for each in HIDDEN], [lab[name] for name in LATER[1:]]
    selected = sorted({"worker-2", second})
    reboot = ("os", "reboot", "--limit", ",".join(selected), "--workload-timeout", "40s")
    applications.set_hidden_obstacles(cp, workers, present=False)
    applications.deploy(cp, running, "worker-2", second)
    applications.set_hidden_obstacles(cp, workers, present=True)
    old, rebooted = places(cp, *running).keys(), count_reboots(lab, *selected)
    with ready_pods.watching(cp) as watch:
        for _ in range(2):
            failure = kubeboot(lab, *reboot, inventory=later_hosts, code=1).err
            print(failure)
            assert [each.application.name for each in HIDDEN if not names_cause(failure, each)] == []
            kept = [pod for pod in applications.pods(cp, *running) if pod["metadata"]["name"] in old]
            assert ready_pods.count(kept) == {each.name: 1 for each in running}
            cp.run("curl", "-sf", "--fail-early", "-m5", *(pod["status"]["podIP"] for pod in kept))
        removal = ("kubeboot", "node", "remove", kept[0]["spec"]["nodeName"], "--workload-timeout", "20s")
        refused = cp.run(*removal, check=False)  # Another command must not take the last replica either.
        assert refused.code == 6 and "KB_WORKLOAD" in refused.err, refused
        applications.set_hidden_obstacles(cp, workers, present=False)
        kubectl(cp, "delete", "pods", *(places(cp, *running).keys() - old))  # they have read the old setting
        kubeboot(lab, *reboot, inventory=later_hosts)
        assert ready_pods.count(applications.pods(cp, *running)) == {each.name: 2 for each in running}
    assert watch.fewest == {each.name: 1 for each in running}
    assert count_reboots(lab, *selected) == [count + 1 for count in rebooted]
    kubectl(cp, "delete", "deployments", "--all", "--cascade=foreground")


def test_a_stateful_set_keeps_the_pod_that_it_could_not_bring_back(
    lab: Lab, cp: Machine, later_hosts: Path
) -> None:
    def await_ready(count: int) -> None:
        eventually(
            f"{count} ready members",
            180,
            lambda: ready_pods.count(applications.pods(cp, MEMBERS)).total() == count,
            every=1,
        )

    def require_kept(name: str, node: str, *words: str) -> None:
        uid, rebooted = get(cp, "pod", name)["metadata"]["uid"], count_reboots(lab, node)
        reboot = ("os", "reboot", "--limit", node, "--workload-timeout", "15s")
        failure = kubeboot(lab, *reboot, inventory=later_hosts, code=1).err
        print(failure)
        text, pod = " ".join(failure.split()), get(cp, "pod", name)
        assert [each for each in ("StatefulSet default/members", *words) if each not in text] == []
        assert pod["metadata"]["uid"] == uid and ready_pods.is_ready(pod)
        assert count_reboots(lab, node) == rebooted and "unschedulable" not in taints(cp, node)

    for replicas, node in enumerate(("worker-2", "worker-3"), 1):
        kubectl(cp, "cordon", "-l", f"kubernetes.io/hostname!={node}")
        apply(cp, MEMBERS.manifest("StatefulSet", replicas=replicas, serviceName="members"))
        await_ready(replicas)
        kubectl(cp, "uncordon", "-l", "kubernetes.io/hostname")

    lab["worker-2"].run("systemctl", "stop", "kubelet")
    try:
        eventually("the kubelet's silence", 120, lambda: ready(cp)["worker-2"] == "Unknown", every=2)
        require_kept("members-1", "worker-3", "only once members-0 is ready", "bring back worker-2")
    finally:
        lab["worker-2"].run("systemctl", "start", "kubelet")
    eventually("the kubelet's return", 120, lambda: ready(cp)["worker-2"] == "True", every=2)
    await_ready(2)

    old = get(cp, "pod", "members-1")["metadata"]["uid"]
    kubectl(cp, "patch", "statefulset/members", "--type=json", "--patch", NEVER_READY)
    eventually(
        "the new revision",
        60,
        lambda: len({pod["metadata"]["uid"] for pod in applications.pods(cp, MEMBERS)} - {old}) == 2,
        every=1,
    )
    time.sleep(20)  # It then counts as already failing, so only its revision holds the other pod.
    require_kept("members-0", "worker-2", "the revision with which members-1", "rollout undo")

    kubectl(cp, "rollout", "undo", "statefulset", "members")
    kubectl(cp, "delete", "pod", "members-1")
    await_ready(2)
    with ready_pods.watching(cp) as watch:
        kubeboot(lab, "os", "reboot", "--limit", "worker-2,worker-3", inventory=later_hosts)
    assert watch.fewest["members"] == 1
    kubectl(cp, "delete", "statefulset/members", "--cascade=foreground")


def test_a_reboot_waits_until_the_volumes_are_detached(lab: Lab, cp: Machine, later_hosts: Path) -> None:
    apply(cp, ATTACHMENT)
    with concurrent.futures.ThreadPoolExecutor() as background:
        run = background.submit(kubeboot, lab, "os", "reboot", "--limit", "worker-4", inventory=later_hosts)
        eventually("the cordon", 120, lambda: "unschedulable" in taints(cp, "worker-4"), every=1)
        with pytest.raises(TimeoutError):
            run.result(timeout=30)
        assert count_reboots(lab, "worker-4") == [0]
        kubectl(cp, "delete", "volumeattachment/disk")
        run.result()
    assert count_reboots(lab, "worker-4") == [1]


def test_volumes_are_forced_off_a_machine_only_once_it_is_off(lab: Lab, cp: Machine) -> None:
    worker, remove = lab["worker-4"], ("kubeboot", "node", "remove", "worker-4")
    apply(cp, ATTACHMENT)
    worker.run("systemctl", "stop", "kubelet")
    eventually("the kubelet's silence", 120, lambda: ready(cp)["worker-4"] == "Unknown", every=2)
    refusal = cp.run(*remove, "-o", "json", check=False)
    assert refusal.code != 0 and "KB_VOLUMES_IN_USE" in refusal.out, refusal
    assert "out-of-service" not in taints(cp, "worker-4")
    power(lab, worker, "stop")
    with concurrent.futures.ThreadPoolExecutor() as background:
        run = background.submit(cp.run, *remove)
        eventually("the taint", 120, lambda: "out-of-service" in taints(cp, "worker-4"), every=1)
        kubectl(cp, "delete", "volumeattachment/disk")  # in place of a CSI driver
        run.result()
    assert sorted(ready(cp)) == ["cp-1", "worker-2", "worker-3"]
