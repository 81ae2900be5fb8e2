"""The plan says what will happen to the applications, and refuses to evict what cannot start again."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from tests.fakes.datacentre.applications import DATABASES, local_volume, workload
from tests.fakes.datacentre.clusters import SMALL, WORKERS, Cluster, Report
from tests.fleet.workloads.scenes import (
    LIMIT,
    REBOOT,
    UPGRADE,
    Operation,
    delete,
    evicted_from,
    for_operations,
    on,
    plain,
    start,
    web,
)
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
Fault = Callable[[Cluster], object]


def mentions(report: Report, name: str) -> list[str]:
    """Return the findings, outages and warnings about a workload."""
    findings = (each for event in report.events for each in event.get("findings", ()))
    outages = (event.get("outage", "") for event in report.events)
    texts = (*(each["message"] for each in findings), *outages, *report.warnings)
    return [text for text in texts if f"default/{name}" in text]


def demanding(operation: Operation = REBOOT, kind: str = "Deployment") -> Cluster:
    """Return a cluster with an application that needs many things, all of which exist."""
    cluster = operation.cluster(DATABASES)
    for name in cluster.names:
        cluster.patch("nodes", name, metadata={"labels": {"disk": "fast"}})
    volumes = [
        {"name": "settings", "configMap": {"name": "own"}},
        {"name": "data", "persistentVolumeClaim": {"claimName": "own"}},
        {"name": "extras", "secret": {"secretName": "extras", "optional": True}},
    ]
    application = web(
        kind=kind,
        starts_in=0,
        volumes=volumes,
        container={"envFrom": [{"secretRef": {"name": "own"}}]},
        serviceAccountName="own",
        nodeSelector={"disk": "fast"},
    )
    needed = [plain(each, "own") for each in ("ConfigMap", "Secret", "ServiceAccount")]
    claim = plain("PersistentVolumeClaim", "own", spec={"volumeName": "own"}, status={"phase": "Bound"})
    volume = {**plain("PersistentVolume", "own", spec={}), "metadata": {"name": "own"}}
    return start(cluster, *needed, volume, claim, application)


def _restrict(cluster: Cluster) -> None:
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    cluster.patch("namespaces", "default", metadata={"labels": labels})


def _deny(kind: str) -> Fault:
    return lambda cluster: cluster.centre.hazards.denials.update(web=kind)


def _delete(resource: str) -> Fault:
    return lambda cluster: delete(cluster, resource, "default/own")


def _on_nodes(**fields: Any) -> Fault:
    return lambda cluster: [cluster.patch("nodes", name, **fields) for name in ("w-1", "w-2", "w-3")]


@pytest.mark.long
@pytest.mark.parametrize("kind", ["Deployment", long("StatefulSet"), long("Database")])
@pytest.mark.parametrize(
    ("fault", "finding", "cause"),
    [
        (_restrict, "PodDenied", "violates PodSecurity"),
        (_deny("webhook"), "PodDenied", "an owner is required"),
        (_deny("policy"), "PodDenied", "every container needs limits"),
        (_deny("silent webhook"), "WebhookDown", "no endpoints available"),
        (_delete("serviceaccounts"), "PodDenied", "service account"),
        (_delete("secrets"), "PodCannotStart", "own"),
        (_delete("configmaps"), "PodCannotStart", "own"),
        (_delete("persistentvolumeclaims"), "PodCannotStart", "own"),
        (_on_nodes(metadata={"labels": {"disk": "slow"}}), "PodCannotStart", "Node"),
        (_on_nodes(spec={"taints": [{"key": "gpu", "effect": "NoSchedule"}]}), "PodCannotStart", "Node"),
    ],
)
def test_a_pod_that_cannot_start_again_is_not_evicted(
    fault: Fault, finding: str, cause: str, kind: str
) -> None:
    cluster = demanding(kind=kind)
    fault(cluster)
    report = REBOOT.run(cluster)
    report.require_refusal("KB_PREFLIGHT", finding, "default/web", cause)
    assert report.code == 3


@for_operations("remove", "upgrade replace update")
@pytest.mark.parametrize(
    ("fault", "finding"), [(_restrict, "PodDenied"), long(_delete("secrets"), "PodCannotStart")]
)
def test_every_command_that_evicts_refuses_unless_it_is_overridden(
    operation: Operation, fault: Fault, finding: str
) -> None:
    cluster = demanding(operation)
    fault(cluster)
    preview, report = operation.run(cluster, "--dry-run"), operation.run(cluster)
    assert finding in preview.text
    assert report.code and finding in json.dumps(report.last) and not evicted_from(report)
    assert evicted_from(operation.run(cluster, f"--ignore-preflight-errors {finding} {LIMIT}"))


@pytest.mark.parametrize("fault", [_restrict, _delete("secrets")])
def test_doctor_reports_a_pod_that_could_not_start_again(fault: Fault) -> None:
    cluster = demanding()
    assert "default/web" not in cluster.run_on("cp-1", "doctor").text
    fault(cluster)
    assert "default/web" in cluster.run_on("cp-1", "doctor").text


_VOLUME = {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]}
_PINNED = (*local_volume("data", "w-2"), web(2, **_VOLUME))


@pytest.mark.long
@pytest.mark.parametrize(
    ("operation", "objects", "machines"),
    [
        (REBOOT, [web(1)], WORKERS),
        long(REBOOT, [web(**on("w-2"))], WORKERS),
        (REBOOT, _PINNED, WORKERS),
        long(REBOOT, [web()], SMALL),
        long(UPGRADE, [web(1)], WORKERS),
        long(UPGRADE, _PINNED, WORKERS),
    ],
)
def test_the_plan_names_a_workload_that_will_be_unavailable(
    operation: Operation, objects: Sequence[Any], machines: str
) -> None:
    cluster = operation.cluster(*objects, machines=machines)
    preview = operation.run(cluster, "--dry-run")
    assert mentions(preview, "web") and not preview.changed
    assert operation.run(cluster).require_success().replicas("web").lowest == 0


@pytest.mark.long
def test_the_plan_names_the_workloads_that_a_reboot_without_a_drain_takes_down() -> None:
    cluster = REBOOT.cluster(web(2, **on("w-1")))
    preview = REBOOT.run(cluster, "--no-drain --dry-run")
    assert any("default/web (unavailable)" in each for each in mentions(preview, "web"))


def test_the_plan_names_every_workload_and_only_those_that_will_be_unavailable() -> None:
    names = [f"single-{number}" for number in range(8)]
    singles = (workload("Deployment", name, 1) for name in names)
    preview = REBOOT.run(REBOOT.cluster(web(), *singles), "--dry-run")
    assert [name for name in ("web", *names) if mentions(preview, name)] == names


@pytest.mark.long
@for_operations("remove", "replace")
def test_the_plan_names_a_pod_that_has_no_place_left(operation: Operation) -> None:
    cluster = operation.cluster(web(2, **on("w-1")))
    assert mentions(operation.run(cluster, "--dry-run"), "web")
