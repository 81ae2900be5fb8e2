"""What nothing waits for, and the commands that the wait never blocks."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.fakes.datacentre.applications import one_per_node, workload
from tests.fakes.datacentre.centre import KILLED, PASSPHRASE
from tests.fakes.datacentre.clusters import NEW, OLD, Cluster, Report, kill
from tests.fleet.workloads.scenes import (
    ADOPT,
    LIMIT,
    REBOOT,
    REMOVE,
    REPLACE,
    RESTART,
    SWITCH,
    UPGRADE,
    Operation,
    break_on,
    delete,
    edit,
    for_operations,
    is_waiting,
    lose_image,
    on,
    once,
    restarts,
    web,
)
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
SKIP = {"annotations": {"kubeboot.io/skip-wait": "true"}}
FIRST = "--limit w-1"


def require_no_wait(report: Report) -> None:
    report.require_success()
    assert not any(map(is_waiting, report.events))


def test_a_job_is_not_waited_for() -> None:
    cluster = REBOOT.cluster(web(kind="Job"))
    lose_image(cluster)
    require_no_wait(REBOOT.run(cluster, FIRST))


@pytest.mark.parametrize("kind", ["Deployment", "DaemonSet"])
def test_a_pod_that_fails_on_another_machine_is_not_waited_for(kind: str) -> None:
    cluster = REBOOT.cluster(web(kind=kind, starts_in=0, **(on("w-2") if kind == "Deployment" else {})))
    listen = once(lambda _: cluster.cordoned, lambda: break_on(cluster, "w-2"))
    report = REBOOT.run(cluster, f"{FIRST} {LIMIT}", listen=listen)
    assert report.require_success().replicas("web").after < 3


@pytest.mark.long
@pytest.mark.parametrize(
    "change",
    [
        pytest.param(lambda cluster: edit(cluster, "deployments", "default/web", replicas=2), id="scaled"),
        pytest.param(lambda cluster: delete(cluster, "deployments", "default/web"), id="deleted"),
        long(lambda cluster: edit(cluster, "deployments", "default/web", replicas=0)),
        long(
            lambda cluster: cluster.store.ensure(
                "apps/v1", "Deployment", {"name": "web", "namespace": "default", **SKIP}
            )
        ),
    ],
)
def test_the_wait_ends_when_the_user_gives_up_the_replica(change: Callable[[Cluster], object]) -> None:
    cluster = REBOOT.cluster(web())
    lose_image(cluster)
    report = REBOOT.run(cluster, f"{FIRST} {LIMIT}", listen=once(is_waiting, lambda: change(cluster)))
    assert report.require_success().replicas("web").after < 3


@pytest.mark.parametrize("kind", ["Deployment", long("StatefulSet"), long("DaemonSet")])
def test_an_annotation_exempts_only_its_workload(kind: str) -> None:
    cluster = REBOOT.cluster(web(kind=kind), workload("StatefulSet", "db", starts_in=45))
    cluster.patch(f"{kind.lower()}s", "default/web", metadata=SKIP)
    lose_image(cluster)
    report = REBOOT.run(cluster, LIMIT)
    require_no_wait(report)
    assert report.replicas("db") == (3, 2, 3)


@for_operations("remove", "reboot upgrade replace")
def test_the_wait_can_be_switched_off(operation: Operation) -> None:
    cluster = operation.cluster(web(6))
    lose_image(cluster)
    require_no_wait(operation.run(cluster, "--no-workload-wait"))


@pytest.mark.long
@pytest.mark.parametrize(
    ("limit", "code"), [("", 1), ("--workload-timeout 20m", 0), long("--timeout-scale 2", 0)]
)
def test_the_user_sets_the_time_limit(limit: str, code: int) -> None:
    cluster = REBOOT.cluster(web(starts_in=900))
    cluster.centre.wait(900)
    assert REBOOT.run(cluster, f"{FIRST} {limit}").code == code


@pytest.mark.long
@for_operations("remove", "replace")
@pytest.mark.parametrize("kind", ["Deployment", "DaemonSet"])
def test_a_pod_that_has_no_place_left_is_not_waited_for(operation: Operation, kind: str) -> None:
    cluster = operation.cluster(web(2, kind, **(on("w-1") if kind == "Deployment" else {})))
    require_no_wait(operation.run(cluster, LIMIT))


@pytest.mark.parametrize("operation", [REMOVE, long(REPLACE)])
def test_a_dead_machine_is_removed_although_its_pods_cannot_start(operation: Operation) -> None:
    cluster = operation.cluster(web(**one_per_node("web")))
    lose_image(cluster)
    cluster["w-1"].power_off()
    cluster.centre.wait(120)
    dead = Operation(operation.line, machines="cp-1 w-2 w-3")
    require_no_wait(dead.run(cluster, LIMIT))


@pytest.mark.long
def test_force_removes_a_node_without_waiting() -> None:
    cluster = REMOVE.cluster(web())
    lose_image(cluster)
    require_no_wait(REMOVE.run(cluster, "--force"))


@pytest.mark.long
def test_an_upgrade_that_an_application_has_stopped_can_be_aborted() -> None:
    cluster = UPGRADE.cluster(web(6))
    lose_image(cluster)
    assert UPGRADE.run(cluster, LIMIT).code == 1
    require_no_wait(cluster.run("upgrade abort"))
    assert cluster.versions() == {OLD}


@pytest.mark.long
def test_an_adoption_is_undone_without_waiting() -> None:
    cluster = ADOPT.cluster(web())
    ADOPT.run(cluster).require_success()
    restarted = restarts(cluster)
    listen = once(lambda _: restarted(), lambda: break_on(cluster, "w-1"))
    assert cluster.run("adopt --undo", listen=listen).require_success().replicas("web").after == 2


@pytest.mark.long
@for_operations("reboot", "replace")
def test_up_repairs_a_stopped_kubelet_while_an_earlier_wait_is_unfinished(operation: Operation) -> None:
    cluster = operation.cluster(web())
    lose_image(cluster)
    assert operation.run(cluster, LIMIT).code == 1
    cluster["w-3"].stop("kubelet.service")
    cluster.centre.wait(120)
    cluster.only(operation.machines or cluster.machines).run(f"up --yes {LIMIT}")
    assert cluster.centre.cluster_of("w-3")


@pytest.mark.long
def test_up_rejoins_a_reinstalled_worker_whose_pods_cannot_start() -> None:
    cluster = REBOOT.cluster(web(**one_per_node("web")))
    lose_image(cluster)
    cluster.centre.install("w-1")
    cluster.centre.wait(120)
    require_no_wait(cluster.run(f"up --yes {LIMIT}"))
    assert cluster.centre.cluster_of("w-1")


@pytest.mark.long
def test_an_annotation_lets_a_run_go_on_without_a_failed_node() -> None:
    cluster = REBOOT.cluster(web(2, starts_in=90))
    options = f"--limit w-1,w-2 {LIMIT}"
    assert REBOOT.run(cluster, options, listen=once(is_waiting, cluster["w-3"].power_off)).code == 1
    assert REBOOT.run(cluster, options).code == 1
    cluster.patch("nodes", "w-3", metadata=SKIP)
    assert "w-2" in REBOOT.run(cluster, "--limit w-1,w-2").require_success().disrupted("reboot")


@pytest.mark.long
def test_a_network_switch_that_an_application_has_stopped_can_be_taken_back() -> None:
    cluster = SWITCH.cluster(web())
    restarted = restarts(cluster)
    assert SWITCH.run(cluster, LIMIT, listen=lambda _: break_on(cluster, *restarted())).code == 1
    require_no_wait(cluster.run(f"up --network-encryption none {LIMIT}"))


@pytest.mark.long
def test_up_takes_back_a_kubelet_setting_after_which_an_application_failed() -> None:
    cluster = RESTART.cluster(web())
    kubelet = cluster["w-1"].programs["kubelet"]

    def follow_setting(_: object) -> None:
        running = cluster["w-1"].programs.get("kubelet", kubelet)
        break_on(cluster, *["w-1"] * (running.config.get("maxPods") == 60))

    assert RESTART.run(cluster, LIMIT, listen=follow_setting).code == 1
    cluster.run(f"up {LIMIT}", {"kubelet": {"maxPods": 110}}, listen=follow_setting).require_success()
    assert cluster.serving("web") == 3


@pytest.mark.long
def test_a_restore_does_not_wait() -> None:
    cluster = REBOOT.cluster(web())
    lose_image(cluster)
    assert REBOOT.run(cluster, LIMIT, listen=once(is_waiting, kill)).code == KILLED
    cluster.run(f"backup create saved {PASSPHRASE}").require_success()
    cluster.centre.install("cp-1")
    require_no_wait(cluster.run(f"restore saved {PASSPHRASE}"))


@pytest.mark.long
def test_upgrade_node_on_a_worker_says_that_it_cannot_wait() -> None:
    cluster = UPGRADE.cluster(web())
    cluster.run_on("cp-1", f"upgrade apply {NEW} --yes").require_success()
    report = cluster.run_on("w-1", "upgrade node").require_success()
    assert any("cannot wait" in each["message"] for each in report.of_kind("Notice")), report.warnings
