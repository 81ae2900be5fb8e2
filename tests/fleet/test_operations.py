"""The safety rules of drains, kubelet replacements and etcd restarts hold for every command."""

from __future__ import annotations

import itertools
from typing import Any
from unittest import mock

import pytest

from kubeboot.components.control_plane import api_server_pause, availability
from kubeboot.components.node import drain
from kubeboot.engine.step import Blocked, Drift, View
from kubeboot.engine.values import Values
from tests.fakes.api import FakeApi
from tests.fakes.datacentre import applications, clusters
from tests.fakes.datacentre.centre import KILLED, PASSPHRASE, DataCentre, Result
from tests.fakes.datacentre.clusters import NEW, OLD
from tests.fakes.datacentre.copies import built_once
from tests.fakes.etcd import FakeEtcd, member
from tests.fakes.host import FakeHost
from tests.preflight.cluster import node, pod
from tests.variants import long

pytestmark = pytest.mark.sim

RESTART = Drift("restart", "change")
CHANGED = {"extraEnvs": [{"name": "GOGC", "value": "70"}]}
WORKERS = ("w-1", "w-2")
DEDICATED = "cp-1 e-1 e-2 e-3"


def created(machines: str) -> DataCentre:
    return clusters.created(machines).centre


@built_once
def upgraded() -> DataCentre:
    """Return an upgraded cluster with a pod on each worker, and a backup from before the upgrade."""
    centre = created("cp-1 w-1 w-2")
    spec = applications.workload("Deployment", "web", 2)["spec"]
    centre.cluster_of("cp-1").ensure(
        "apps/v1", "Deployment", {"name": "web", "namespace": "default", "generation": 1}, spec=spec
    )
    centre.wait()
    for command in (f"backup create old {PASSPHRASE}", f"upgrade apply {NEW}"):
        centre.run(f"{command} --config {centre.config('cp-1 w-1 w-2')}").require_success()
    return centre


@built_once
def restored() -> DataCentre:
    centre = upgraded()
    centre["cp-1"].power_off()
    centre.run(f"restore old {PASSPHRASE}", on="cp-2").require_success()
    return centre


def shown(result: Result, step: str) -> Any:
    return next(event for event in result.events if event.get("step") == step and event["state"] != "ok")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "stride"),
    [
        ("join", 17),
        ("up", 51),
        long("up", 17),
        *(pytest.param(command, 1, marks=pytest.mark.chaos) for command in ("join", "up")),
    ],
)
def test_a_newer_worker_of_a_restored_cluster_is_drained_wherever_a_run_is_killed(
    command: str, stride: int
) -> None:
    start = restored()
    line, on = f"up --config {start.config('cp-2 w-1 w-2')}", "workstation"
    if command == "join":
        printed = start.run("token create --print-join-command", on="cp-2").out
        line, on = printed[printed.index("join") :], "w-1"
    step = shown(start.run(f"{line} --dry-run -o json", on=on), "kubelet/binary")
    assert step["impact"] == "drain" and f"from {NEW} to {OLD}" in step["outage"]
    for changes in itertools.count(1, stride):
        centre = start.fork()
        first = centre.run(line, on=on, kill_after=changes)
        seen = first.disruptions + centre.run(line, on=on).require_success().disruptions
        for name in WORKERS if command == "up" else (on,):
            order = [each.op for each in seen if each.machine == name]
            assert order.index("evict") < order.index("stop"), changes
            own = centre.cluster_of(name).get("nodes", name)
            assert own["status"]["nodeInfo"]["kubeletVersion"] == OLD and not own["spec"].get("unschedulable")
        if first.code != KILLED:
            first.require_success()
            break


@pytest.mark.slow
def test_a_rollback_keeps_the_api_server_until_no_worker_is_newer() -> None:
    centre = upgraded()
    assert "w-1, w-2 would be newer" in centre.run("upgrade abort", on="cp-1").require_success().text
    for name in WORKERS:
        centre.run("upgrade node", on=name).require_success()
    centre.run("upgrade abort", on="cp-1").require_success()


@pytest.mark.slow
def test_a_control_plane_changes_its_minor_version_only_in_an_upgrade() -> None:
    centre, path = upgraded(), "/usr/local/bin/kubelet"
    centre["cp-1"].write(path, created("cp-1 w-1 w-2")["cp-1"].content(path), 0o755)
    centre["cp-1"].restart("kubelet.service")
    for line, on in (("init", "cp-1"), (f"up --config {centre.config('cp-1 w-1 w-2')}", "workstation")):
        refused = centre.run(f"{line} -o json", on=on)
        assert refused.code and "KB_KUBELET_VERSION" in refused.text and not refused.disruptions
    centre.run("upgrade node", on="cp-1").require_success()
    centre.run("init", on="cp-1").require_success()


@pytest.mark.slow
@pytest.mark.parametrize(("machines", "command"), [("cp-1 cp-2 cp-3", "init"), (DEDICATED, "etcd init")])
def test_a_local_command_does_not_restart_a_member_that_the_quorum_needs(machines: str, command: str) -> None:
    centre, (*_, first, _, third) = created(machines), machines.split()
    line = f"{command} --config {centre.config('', etcd=CHANGED)} -o json"
    centre[third].power_off()
    assert shown(centre.run(f"{line} --dry-run", on=first), "etcd/manifest")["reason"] == "KB_ETCD_QUORUM"
    refused = centre.run(line, on=first)
    assert refused.code and "KB_ETCD_QUORUM" in refused.text
    assert not [event for event in refused.events if event.get("state") == "changed"]
    centre[third].power_on()
    centre.wait()
    centre.run(line, on=first).require_success()


@pytest.mark.slow
def test_every_plan_shows_that_the_only_member_and_api_server_stop() -> None:
    centre = created("cp-1 w-1 w-2")
    for command, machines in (("plan", "cp-1 w-1 w-2"), ("init --dry-run", "")):
        config = centre.config(machines, etcd=CHANGED, apiServer=CHANGED)
        for output in ("text", "json"):
            text = centre.run(f"{command} --config {config} -o {output}", on="cp-1").text
            assert "etcd has only one member" in text and "no other API server" in text
    staged = ("upgrade plan", "os reboot --dry-run", "certs rotate-ca etcd-ca --dry-run")
    for command, output in itertools.product(staged, ("text", "json")):
        text = centre.run(f"{command} --config {centre.config('cp-1 w-1 w-2')} -o {output}").text
        assert "the API is unavailable while cp-1" in text


@pytest.mark.slow
def test_no_machine_reboots_if_one_has_moved_to_another_cluster() -> None:
    centre = created("cp-1 w-1 w-2")
    centre.run("reset --yes", on="w-2").require_success()
    centre.run(f"up --config {centre.config('b-cp-1 w-2')}").require_success()
    refused = centre.run(f"os reboot --config {centre.config('cp-1 w-1 w-2')} -o json")
    assert refused.code and "KB_OTHER_CLUSTER" in refused.text and not refused.changes


def a_member() -> FakeHost:
    host = FakeHost("cp-1")
    host.write("/etc/kubernetes/manifests/etcd.yaml", b"kind: Pod")
    return host


@pytest.mark.parametrize(("size", "quorum"), [(3, 2), (4, 3), (5, 3)])
def test_a_healthy_member_stops_only_if_the_others_have_a_quorum(size: int, quorum: int) -> None:
    etcd = FakeEtcd(*map(member, range(1, size + 1)), member(9, learner=True))
    for states in itertools.product((True, False), repeat=size):
        etcd.down = {f"cp-{number}" for number, is_up in enumerate(states, 1) if not is_up}
        result = availability.StopMember("cp-1").assess(
            View(a_member(), FakeApi(), etcd), RESTART, dry_run=False
        )
        assert isinstance(result, Blocked) == (states[0] and sum(states[1:]) < quorum)


def test_a_quorum_that_cannot_be_checked_is_a_warning() -> None:
    with mock.patch.object(api_server_pause, "static_pod_pids", lambda *_: (7,)):
        result = availability.StopMember("cp-1").assess(View(a_member(), FakeApi()), RESTART, dry_run=False)
    assert isinstance(result, Drift) and "could not be checked" in result.warning


def test_a_drain_names_the_pods_that_no_other_node_can_take() -> None:
    dns = pod("dns", owner="StatefulSet", tolerations=[{"key": "cp"}])
    api = FakeApi(node("cp-1", taint="cp"), node("w-1"), pod("web"), dns)
    result = drain.steps("remove", "w-1", 1.0, ignored=frozenset())[1].check(
        View(FakeHost("cp-1"), api), Values()
    )
    assert isinstance(result, Drift) and result.warning == result.outage
    assert result.outage.split("; ") == [
        "no other Node can take the pods that w-1 runs for ReplicaSet default/x",
        "these have no other ready pod meanwhile: StatefulSet default/x",
    ]


@pytest.mark.slow
def test_an_etcd_outside_the_inventory_is_checked_before_reboots() -> None:
    centre = created(DEDICATED)
    line = f"os reboot --config {centre.config('cp-1')}"
    centre.run(line).require_success()
    centre["e-2"].power_off()
    refused = centre.run(line)
    assert refused.code and "EtcdUnhealthy" in refused.text and not refused.changes
    centre.run(f"{line} --ignore-preflight-errors EtcdUnhealthy").require_success()


@pytest.mark.slow
def test_no_machine_reboots_if_the_inventory_lists_a_removed_member() -> None:
    centre = created(DEDICATED)
    centre.run("etcd remove e-3", on="e-1", env={"KUBEBOOT_YES": "1"}).require_success()
    refused = centre.run(f"os reboot --config {centre.config(DEDICATED)}")
    assert refused.code and "e-3 is not a member" in refused.text and not refused.changes
