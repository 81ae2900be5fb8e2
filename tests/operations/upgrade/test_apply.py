"""The order of an upgrade, its refusals, and the state after a failure."""

from __future__ import annotations

import itertools
import signal
from pathlib import Path
from typing import Any

import pytest

from kubeboot.kube.records.upgrade_record import Upgrade
from tests.fakes.datacentre.api_server import ApiServer
from tests.fakes.datacentre.centre import KILLED, Disruptions
from tests.fakes.datacentre.clusters import (
    NEW,
    OLD,
    PATCH,
    SINGLE,
    SMALL,
    STACKED,
    WORKERS,
    at,
    created,
    kill,
)
from tests.fleet.operations import (
    ABORT,
    UPGRADE,
    after,
)
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

SNAPSHOT = f"/var/lib/etcd-snapshots/before-{NEW}.db"
OFFLINE = {"artifacts": {"directory": str(Path(__file__).parent)}}
"""The data centre provides the artifacts, so any directory will do."""


def test_api_servers_come_first_then_workers_and_the_etcd_leader_last() -> None:
    cluster, report, _ = after(STACKED, UPGRADE)
    stops = [(each.machine, each.subject) for each in report.disruptions if each.op == "stop"]
    assert stops[:3] == [(name, "kube-apiserver") for name in ("cp-1", "cp-2", "cp-3")]
    kubelets = report.stopped("kubelet")
    assert kubelets[0] == "w-1" and kubelets[3:] == report.stopped("etcd") == ["cp-2", "cp-3", "cp-1"]
    assert cluster.versions() == {NEW} and not cluster.cordoned
    assert set(report.states.values()) == {"changed"}


@pytest.mark.parametrize(("machines", "line"), [(STACKED, UPGRADE), (SMALL, f"upgrade apply {PATCH}")])
def test_each_stage_works_on_the_machines_that_the_plan_names(machines: str, line: str) -> None:
    stages = created(machines).run(f"upgrade plan {line.split()[2]}").last["stages"]
    events = after(machines, line).report.of_kind("HostStage")
    listed = ("preparing", "replacing", "updating", "saving")
    worked = (event["host"] for event in events if event["stage"].startswith(listed))
    for stage in stages:
        assert sorted(itertools.islice(worked, len(stage["machines"]))) == sorted(stage["machines"]), stage
    assert len(stages) >= 5 and not list(worked)


def test_an_etcd_snapshot_is_saved_only_before_the_first_member_changes() -> None:
    cluster, saved = created(SMALL), []
    old = cluster.versions("etcd")

    def kill_after_etcd(event: Any) -> None:
        if cluster.versions("etcd") == old:
            saved.append(cluster["cp-1"].content(SNAPSHOT))
        elif event["kind"] == "HostStage":
            kill()

    notices = cluster.run(UPGRADE, listen=kill_after_etcd).of_kind("Notice")
    assert [each["host"] for each in notices if SNAPSHOT in each["message"]] == ["cp-1"]
    assert "saved an etcd snapshot" not in cluster.run(UPGRADE).require_success().out
    assert cluster["cp-1"].content(SNAPSHOT) == saved[-1] != b""


def test_a_rollback_starts_with_the_etcd_data_and_finishes_with_the_api_servers() -> None:
    cluster, report, _ = after(STACKED, UPGRADE, ABORT)
    order = [each.op if each.op == "maintenance/downgrade" else each.subject for each in report.changes]
    assert order.index("maintenance/downgrade") < order.index("/usr/local/bin/kubelet")
    stops = [each.subject for each in report.disruptions if each.op == "stop"]
    assert stops[-3:] == ["kube-apiserver"] * 3 and cluster.versions() == {OLD}


def test_a_finished_rollback_is_repeated_for_a_machine_that_it_missed() -> None:
    cluster = after(SMALL, f"upgrade apply {PATCH}").cluster
    cluster.only("cp-1").run(ABORT).require_success()
    assert cluster.run(ABORT).require_success().stopped("kubelet") == ["w-1"]
    assert cluster.versions() == {OLD}


def test_abort_is_refused_without_an_upgrade() -> None:
    created(SMALL).run(ABORT).require_refusal("KB_UPGRADE", "no upgrade to abort")


@pytest.mark.parametrize("version", ["1.35", "1.32", "1.99", "v1.36.1", "x"])
def test_an_invalid_target_version_is_refused(version: str) -> None:
    created(SMALL).run(f"upgrade apply {version}").require_refusal("KB_VERSION")


def test_an_upgrade_is_refused_if_a_machine_has_not_joined_yet() -> None:
    report = created(SMALL).only("cp-1 w-1 w-2").run(UPGRADE)
    report.require_refusal("KB_UPGRADE", "not in the cluster yet: w-2")


def test_an_unfinished_upgrade_is_not_resumed_for_an_earlier_target() -> None:
    cluster = created(SMALL)
    cluster.write_record(Upgrade(OLD, NEW))
    cluster.run("upgrade apply 1.36").require_refusal("KB_UPGRADE", "is still in progress")


def test_a_failure_stops_the_run_before_the_next_machine() -> None:
    cluster = created(STACKED)
    cluster["cp-2"].fail_at("/etc/kubernetes/manifests/kube-apiserver.yaml")
    report = cluster.run(UPGRADE)
    assert report.code == 1 and report.states == {**dict.fromkeys(cluster.names, "skipped"), "cp-2": "failed"}
    assert cluster.only("cp-1").versions("kube-apiserver") == {NEW}
    assert cluster.only("cp-3 w-1 w-2 w-3").versions() == {OLD}


def test_a_node_whose_drain_fails_is_uncordoned() -> None:
    cluster = created(WORKERS)
    cluster.deploy()
    report = cluster.run(UPGRADE, env={"KUBEBOOT_FAIL": "upgrade/drain:before-1:error"})
    assert report.failures == {"w-1": "KB_FAILPOINT"} and len(report.ran("upgrade/cordon")) == 1
    assert not cluster.cordoned and cluster.versions("kubelet") == {OLD}


@pytest.mark.parametrize(
    ("machines", "line", "drained"),
    [
        (STACKED, UPGRADE, STACKED),
        (SMALL, UPGRADE, "cp-1"),
        (SMALL, f"upgrade apply {PATCH}", ""),
        (SINGLE, UPGRADE, ""),
    ],
)
def test_a_node_is_drained_if_the_minor_changes_and_another_node_can_take_its_pods(
    machines: str, line: str, drained: str
) -> None:
    assert sorted(after(machines, line).report.drained) == drained.split()


def test_nodes_are_not_listed_again_for_a_batch_or_a_drain(monkeypatch: pytest.MonkeyPatch) -> None:
    respond, lists, counts = ApiServer.respond, [], []

    def count(server: ApiServer, request: Any) -> Any:
        path, _, query = request.path.partition("?")
        is_whole = not any(word in query for word in ("Selector", "watch", "limit=1&"))
        lists.append(path == "/api/v1/nodes" and is_whole)
        return respond(server, request)

    def listen(event: Any) -> None:
        if event.get("stage") == "draining" and event["host"] != "w-1":
            counts.append(sum(lists))
        if len(counts) == 2:
            kill()
        lists.clear()

    monkeypatch.setattr(ApiServer, "respond", count)
    created(WORKERS).run(UPGRADE, listen=listen)
    assert counts == [0, 0]


def test_a_warning_names_the_unmanaged_daemon_sets_that_are_not_waited_for() -> None:
    cluster = created(SMALL)
    cluster["w-1"].broken_images.add("web")
    cluster.deploy("DaemonSet", "kube-system")
    warnings = cluster.run(f"upgrade apply {PATCH}").require_success().warnings
    assert sum("which kubeboot does not manage: kube-system/web" in each for each in warnings) == 1


@pytest.mark.parametrize("offline", [True, False])
def test_a_powered_off_node_is_reported_and_is_cordoned_in_an_offline_cluster(offline: bool) -> None:
    """In an offline cluster, the machine lacks the new kube-proxy image, and so Services, when it returns."""
    cluster = created(SMALL).only("cp-1")
    cluster["w-1"].power_off()
    cluster.centre.wait()
    warnings = "\n".join(cluster.run(UPGRADE, OFFLINE if offline else {}).require_success().warnings)
    assert cluster.cordoned == ({"w-1"} if offline else set())
    assert f"do not run {NEW} yet: w-1 ({OLD}" in warnings and "kubeboot upgrade node` on each" in warnings


def test_an_offline_upgrade_continues_once_an_unlisted_node_has_the_images() -> None:
    cluster = created(SMALL)
    cluster["w-1"].reports_images = True
    assert "kube-proxy image is missing on w-1" in cluster.only("cp-1").run(UPGRADE, OFFLINE).out
    cluster.run_on("w-1", "upgrade node").require_success()
    cluster.only("cp-1").run(UPGRADE, OFFLINE).require_success()
    assert cluster.versions() == {NEW}


@pytest.mark.parametrize("machines", [SINGLE, long(STACKED)])
def test_an_api_server_that_an_interrupted_upgrade_stopped_starts_first(machines: str) -> None:
    stops = after(machines, UPGRADE).report.disruptions
    count, stop = next((n, each) for n, each in enumerate(stops, 1) if each.subject == "etcd")
    cluster = created(machines)
    assert cluster.run(UPGRADE, kill_after=Disruptions(count)).code == KILLED
    assert "kube-apiserver" not in cluster[stop.machine].programs
    first = cluster.run(UPGRADE).require_success().of_kind("StepEvent")[0]
    assert first["host"] == stop.machine and first["step"].startswith("resume/")


def test_the_upgrade_waits_for_the_only_api_server_to_start() -> None:
    cluster = created(SINGLE)
    cluster["cp-1"].kill(cluster["cp-1"].programs["kube-apiserver"].pid, signal.SIGKILL)
    assert "waiting up to 120 s for the API server" in cluster.run(UPGRADE).require_success().out


@pytest.mark.parametrize(
    ("machines", "settings", "waits"),
    [
        (SMALL, {"networking": {"kubeProxy": False}}, True),
        (SMALL, {}, False),
        long("cp-1 cp-2 cp-3 w-1", {"networking": {"kubeProxy": False}}, False),
    ],
)
def test_the_first_drain_waits_for_a_user_managed_proxy_after_an_api_outage(
    machines: str, settings: dict[str, Any], waits: bool
) -> None:
    cluster = created(machines, **settings)
    start, report = cluster.centre.now, cluster.run(UPGRADE, listen=at("upgrade/cordon", kill))
    assert report.code == KILLED
    assert ("Service proxy to reconnect" in report.out) == (cluster.centre.now - start >= 120) == waits
