"""A setting that the kubelet checkpoints changes after a drain, and never leaves a kubelet that crashes."""

from __future__ import annotations

import itertools
import random
from typing import Any
from unittest import mock

import pytest

from kubeboot.base import yaml_text
from kubeboot.components.kubelet import checkpoint_change, kubelet_service
from kubeboot.engine.step import Drift, Ok, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import NoApi
from kubeboot.steps import files, waits
from tests.fakes.datacentre import resource_managers
from tests.fakes.datacentre.centre import KILLED, PASSPHRASE, Disruptions
from tests.fakes.datacentre.clusters import NEW, OLD, Cluster, at, created, kill
from tests.fakes.datacentre.resource_managers import CPU, MEMORY
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

STATIC = {"kubelet": {"cpuManagerPolicy": "static", "kubeReserved": {"cpu": "200m"}}}


def with_application(machines: str) -> Cluster:
    cluster = created(machines)
    cluster.deploy()
    cluster.centre.wait(60)
    return cluster


def require_policy(cluster: Cluster, policy: str) -> None:
    for name in cluster.names:
        assert cluster[name].programs["kubelet"].config.get("cpuManagerPolicy", "none") == policy
    assert not cluster.cordoned


@pytest.mark.parametrize("machines", ["cp-1", "cp-1 w-1 w-2", long("cp-1 cp-2 cp-3 w-1 w-2")])
def test_up_drains_each_node_as_its_plan_says(machines: str) -> None:
    cluster = with_application(machines)
    assert cluster.run("plan", STATIC).text.count('"drain"') >= len(cluster.names)
    report = cluster.run("up", STATIC).require_success()
    assert sorted(report.drained) == sorted(cluster.names)
    if "w-2" in machines:
        assert report.replicas("web").lowest >= 2 and cluster.serving("web") == 3
    require_policy(cluster, "static")
    assert not cluster.run("up", STATIC).require_success().changed


def test_init_and_join_refuse_and_name_up() -> None:
    cluster = created("cp-1 w-1")
    refused = cluster.run_on("cp-1", f"init --config {cluster.centre.config('', **STATIC)}")
    assert refused.last["reason"] == "KB_KUBELET_CHECKPOINT" and "kubeboot up" in refused.last["hint"]
    assert not [event for event in refused.events if event.get("state") == "changed"]
    cluster.run("up --limit cp-1", STATIC).require_success()
    printed = cluster.centre.run("token create --print-join-command", on="cp-1").out
    refused = cluster.run_on("w-1", printed[printed.index("join") :].strip())
    assert refused.last["reason"] == "KB_KUBELET_CHECKPOINT" and not refused.disruptions
    assert cluster.run("up").require_success().drained == ["w-1"]
    require_policy(cluster, "static")


def test_a_users_cordon_stays() -> None:
    cluster = created("cp-1 w-1")
    cluster.patch("nodes", "w-1", spec={"unschedulable": True})
    cluster.run("up", STATIC).require_success()
    assert cluster.cordoned == {"w-1"}


def test_a_kubelet_that_crashes_on_its_checkpoint_is_repaired() -> None:
    cluster = created("cp-1 w-1")
    cluster["w-1"].write(CPU, b'{"policyName": "static"}')
    cluster["w-1"].restart("kubelet.service")
    cluster.centre.wait(120)
    assert "kubelet" not in cluster["w-1"].programs
    cluster.run("up").require_success()
    require_policy(cluster, "none")


@pytest.mark.long
@pytest.mark.parametrize("is_upgraded", [False, True])
def test_a_restore_brings_a_worker_back_to_the_backups_settings(is_upgraded: bool) -> None:
    cluster = created("cp-1 w-1")
    cluster.run(f"backup create old {PASSPHRASE}").require_success()
    cluster.run("up", STATIC).require_success()
    if is_upgraded:
        cluster.run(f"upgrade apply {NEW}").require_success()
    cluster["cp-1"].power_off()
    restored = cluster.only("cp-2 w-1")
    restored.run(f"restore old {PASSPHRASE} --yes").require_success()
    restored.run("up --yes").require_success()
    assert "cpuManagerPolicy" not in cluster["w-1"].programs["kubelet"].config


@pytest.mark.long
def test_a_rollback_deletes_the_checkpoint_of_the_new_settings() -> None:
    cluster = created("cp-1 w-1")
    with mock.patch.object(waits.NodeReady, "check_node", never_ready_with_static_cpus):
        assert cluster.run("up", STATIC).failures.keys() == {"w-1"}
    assert "cpuManagerPolicy" not in cluster["w-1"].programs["kubelet"].config
    cluster.run("up", STATIC).require_success()
    require_policy(cluster, "static")


def never_ready_with_static_cpus(condition: waits.NodeReady, node: Any, view: View) -> str | None:
    is_static = b"cpuManagerPolicy" in (view.host.read("/var/lib/kubelet/config.yaml") or b"")
    return "it is broken" if is_static and condition.name == "w-1" else None


def kill_and_resume(cluster: Cluster, **moment: Any) -> bool:
    """Return whether the first run was killed before its end."""
    first = cluster.run("up", STATIC, **moment)
    seen = first.disruptions + cluster.run("up", STATIC).require_success().disruptions
    order = [each.op for each in seen if each.machine == cluster.names[-1]]
    assert order.index("evict") < order.index("stop"), moment
    require_policy(cluster, "static")
    return first.code == KILLED


@pytest.mark.parametrize(
    "moment",
    [{"kill_after": Disruptions(1)}, {"listen": at(kubelet_service.SERVICE, kill)}],
    ids=["in the drain", "before the restart"],
)
def test_a_killed_run_is_resumed(moment: dict[str, Any]) -> None:
    assert kill_and_resume(with_application("cp-1"), **moment)


@pytest.mark.long
@pytest.mark.parametrize("machines", ["cp-1", "cp-1 w-1"])
@pytest.mark.parametrize("stride", [7, pytest.param(1, marks=pytest.mark.chaos)])
def test_a_run_that_is_killed_anywhere_is_resumed(machines: str, stride: int) -> None:
    start = with_application(machines)
    for changes in itertools.count(1, stride):
        if not kill_and_resume(start.fork(), kill_after=changes):
            break


def reserving(memory: str) -> dict[str, Any]:
    return {"reservedMemory": [{"numaNode": 0, "limits": {"memory": memory}}]}


CPUS, PAGES = STATIC["kubelet"], {"memoryManagerPolicy": "Static", **reserving("200Mi")}


@pytest.mark.parametrize(
    ("present", "change", "outdated"),
    [
        ({}, CPUS, [CPU]),
        ({}, PAGES, [MEMORY]),
        ({}, {"kubeReserved": {"cpu": "1100m"}, "reservedSystemCPUs": "1", **reserving("300Mi")}, []),
        (CPUS, {"cpuManagerPolicy": "none"}, [CPU]),
        (CPUS, {"kubeReserved": {"cpu": "700m"}}, []),
        (CPUS, {"kubeReserved": {"cpu": "1100m"}}, [CPU]),
        (CPUS, {"reservedSystemCPUs": "1"}, [CPU]),
        (CPUS, {"cpuManagerPolicyOptions": {"strict-cpu-reservation": "true"}}, [CPU]),
        ({**CPUS, "reservedSystemCPUs": "1"}, {"kubeReserved": {"cpu": "1100m"}}, []),
        (PAGES, {"memoryManagerPolicy": "None"}, [MEMORY]),
        (PAGES, reserving("300Mi"), [MEMORY]),
        (PAGES, CPUS, [CPU]),
        ({**CPUS, **PAGES}, {"maxPods": 60}, []),
        ({**CPUS, **PAGES}, {"kubeReserved": {"cpu": "1100m"}, **reserving("300Mi")}, [CPU, MEMORY]),
    ],
)
def test_only_a_checkpoint_that_contradicts_the_new_settings_is_discarded(
    present: dict[str, Any], change: dict[str, Any], outdated: list[str]
) -> None:
    machine, path = created("cp-1")["cp-1"], kubelet_service.CONFIG
    fields = yaml_text.load(machine.content(path).decode()) | present
    machine.write(path, yaml_text.dump(fields).encode())
    for checkpoint in (CPU, MEMORY):
        machine.remove(checkpoint)
    resource_managers.restore(machine, fields, {})
    data = yaml_text.dump(fields | change).encode()
    planned = files.EnsureFile(id="kubelet/config", title="Configure", on="cp-1", path=path, data=data)
    step = checkpoint_change.MarkCheckpoints(
        id=checkpoint_change.STEP, title="Compare", on="cp-1", version=OLD, planned=(planned,)
    )
    expected = Drift(f"discard {', '.join(outdated)}", "remove") if outdated else Ok()
    assert step.check(View(machine, NoApi()), Values()) == expected


def draw(chance: random.Random) -> dict[str, Any]:
    cpu, memory = chance.choice(("none", "static", "static")), chance.choice(("None", "Static", "Static"))
    reserved = chance.choice((100, 200))
    is_strict = cpu == "static" and chance.random() < 0.3
    return {
        "cpuManagerPolicy": cpu,
        "cpuManagerPolicyOptions": {"strict-cpu-reservation": "true"} if is_strict else None,
        "reservedSystemCPUs": chance.choice((None, None, "1")),
        "memoryManagerPolicy": memory,
        "kubeReserved": {"cpu": chance.choice(("200m", "700m", "1100m")), "memory": f"{reserved}Mi"},
        "reservedMemory": [{"numaNode": 0, "limits": {"memory": f"{reserved + 100}Mi"}}],
    }


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))
def test_a_node_is_drained_exactly_if_its_kubelet_needs_another_checkpoint(seed: int) -> None:
    chance, cluster = random.Random(seed), created("cp-1")  # noqa: S311
    settings = draw(chance)
    for _ in range(6):
        paths = (CPU, MEMORY)
        before = [*map(cluster["cp-1"].content, paths)]
        report = cluster.run("up", {"kubelet": settings}).require_success()
        assert "kubelet" in cluster["cp-1"].programs and not cluster.cordoned
        assert bool(report.drained) == (before != [*map(cluster["cp-1"].content, paths)])
        other = draw(chance)
        group = chance.choice((("cpuManagerPolicy", "cpuManagerPolicyOptions"), ("reservedSystemCPUs",),
                               ("memoryManagerPolicy",), ("kubeReserved", "reservedMemory")))  # fmt: skip
        settings = settings | {name: other[name] for name in group}
