"""A pipeline can trust the exit code and the last document of `plan` and `up`."""

from __future__ import annotations

import json
import signal
from typing import Any

import pytest

from tests.fakes import settings
from tests.fakes.datacentre.clusters import NEW, OLD, PATCH, SMALL, WORKERS, at, created, kill
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

UPGRADE = {"kubernetesVersion": NEW}
S3 = settings.document({name: settings.VALUES[name] for name in ("etcd.snapshots.s3", settings.RECIPIENTS)})
PASSWORD = {"scheduler": {"extraEnvs": [{"name": "PASSWORD", "value": "correct-horse"}]}}
PLANES = "cp-1 cp-2 cp-3 w-1"


@pytest.mark.parametrize("wanted", [S3, PASSWORD], ids=["machine", "whole-run"])
def test_plan_fails_if_up_refuses(wanted: dict[str, Any]) -> None:
    cluster = created("cp-1")
    plan = cluster.run("plan", wanted)
    assert plan.code == 1 and "failed" in plan.states.values()
    assert cluster.run("up --dry-run", wanted).code == 0
    refused = cluster.run("up", wanted)
    assert refused.code and not refused.changed


@pytest.mark.parametrize(
    ("before", "after", "flags", "left"),
    [
        (WORKERS, "cp-1 w-1", "--yes", "cp-1 w-1"),
        (WORKERS, "cp-1", "--yes", None),
        long(WORKERS, "cp-1", "", None),
        long(WORKERS, "cp-1", "--yes --remove w-1,w-2", None),
        long(WORKERS, "cp-1", "--remove w-1,w-2,w-3", "cp-1"),
        long(SMALL, "cp-1", "--yes", "cp-1"),
        long(PLANES, "cp-1 cp-2", "--yes", "cp-1 cp-2"),
        long(PLANES, "cp-1 w-1", "--yes", None),
        long(PLANES, "cp-1", "--yes --remove cp-2,cp-3", "cp-1"),
        long(PLANES, {"cp-1": "control-plane", "cp-2": "worker", "w-1": "worker"}, "--yes", None),
        long("cp-1 cp-2 e-1 e-2 e-3", "cp-1 e-1 e-2", "--yes", None),
    ],
)
def test_yes_covers_one_server_and_half_of_the_workers(
    before: str, after: Any, flags: str, left: str | None
) -> None:
    cluster = created(before).only(after)
    report = cluster.run(f"up {flags}", {"dns": {"replicas": 3}})
    if left is None:
        report.require_refusal("KB_NOT_CONFIRMED", "--remove")
    else:
        report.require_success()
        assert [node["metadata"]["name"] for node in cluster.store.list("nodes")] == left.split()


def test_a_removal_without_consent_fails_after_the_other_changes() -> None:
    cluster, wanted = created(WORKERS).only("cp-1 w-1"), {"dns": {"replicas": 3}}
    plan = cluster.run("plan", wanted)
    assert plan.code == 10
    assert {each["impact"] for each in plan.of_kind("StepEvent") if each.get("change") == "remove"} == {
        "delete"
    }
    report = cluster.run("up --remove w-3", wanted)
    assert report.code == 1
    assert report.states == {"cp-1": "changed", "w-1": "ok", "w-2": "skipped", "w-3": "changed"}
    assert cluster.store.get("nodes", "w-2") and not cluster.store.get("nodes", "w-3")
    cluster.run("up --remove w-1", wanted).require_refusal("KB_USAGE", "still lists")
    cluster.run("up --remove w-2 --limit cp-1", wanted).require_refusal("KB_USAGE", "omit --limit")
    assert cluster.run("up --remove w-2,w-3", wanted).code == 0


def test_a_new_version_is_planned_confirmed_and_resumed() -> None:
    cluster = created(SMALL)
    plan = cluster.run("plan", UPGRADE)
    assert plan.code == 10 and (plan.last["upgrade"]["from"], plan.last["upgrade"]["to"]) == (OLD, NEW)
    cluster.run("up", UPGRADE).require_refusal("KB_NOT_CONFIRMED", "--yes")
    cluster.run("up --yes", UPGRADE, listen=at("replacing the kubelet", kill))
    cluster.run("up", {"kubernetesVersion": OLD}).require_refusal(
        "KB_UPGRADE", "`kubeboot upgrade abort` rolls"
    )
    cluster.run("up").require_refusal("KB_UPGRADE")
    assert cluster.run("plan", UPGRADE).code == 10
    assert cluster.run("up", UPGRADE).states == {"cp-1": "changed", "w-1": "changed"}
    assert cluster.versions() == {NEW} and cluster.run("plan", UPGRADE).code == 0
    cluster.run("up --yes", {"kubernetesVersion": PATCH}).require_refusal("KB_IMMUTABLE", "lowered")


def test_a_new_version_is_refused_with_any_other_edit() -> None:
    cluster = created("cp-1 w-1 w-2")
    for machines, more, flags, words in (
        ("cp-1 w-1 w-2", {"kubelet": {"maxPods": 60}}, "", "kubelet.maxPods"),
        ("cp-1 w-1 w-2", {"addons": {"metrics-server": {}}}, "", "addons.metrics-server"),
        ("cp-1 w-1 w-2", {"node": {"labels": {"a": "b"}}}, "", "node.labels.a"),
        ("cp-1 w-1 w-2", {}, "--limit w-1", "--limit"),
        ("cp-1 w-1", {}, "", "hosts.w-2"),
        ("cp-1 w-1 w-2 w-3", {}, "", "hosts.w-3"),
    ):
        for command in ("plan", "up --yes"):
            report = cluster.only(machines).run(f"{command} {flags}", UPGRADE | more)
            report.require_refusal("KB_IMMUTABLE", words)
    config = cluster.centre.config("", **UPGRADE)
    cluster.run_on("cp-1", f"init --config {config}").require_refusal("KB_IMMUTABLE")


def test_plan_fails_for_an_upgrade_that_its_checks_refuse() -> None:
    cluster = created(SMALL)
    cluster["w-1"].write("/var/lib/kubelet/config.yaml", b"kind: KubeletConfiguration\nmaxPods: 9\n")
    plan = cluster.run("plan", UPGRADE)
    assert plan.code == 1 and "EditedFile" in json.dumps(plan.last["hosts"])
    assert cluster.run("up --dry-run", UPGRADE).code == 0
    cluster.run("up --yes", UPGRADE).require_refusal("KB_PREFLIGHT", "EditedFile")


def test_the_markdown_has_the_last_json_document_with_disruptions_first() -> None:
    cluster = created(WORKERS)
    config = cluster.centre.config("cp-1 w-1 w-2", kubelet={"maxPods": 60})
    data = cluster.run_on("workstation", f"plan --config {config}").last
    assert [(each["action"], each["machines"]) for each in data["disruptions"]] == [
        ("remove", ["w-3"]),
        ("drain", ["w-3"]),
        ("restart", ["cp-1", "w-1", "w-2"]),
    ]
    assert {"name": "kubelet.maxPods", "from": None, "to": 60} in data["settings"]
    assert ["w-1", "w-2"] in [each["machines"] for each in data["changes"]]
    printed = cluster.centre.run(f"plan -o markdown --config {config}")
    texts = [*(each["message"] for each in data["disruptions"]), "+ kubelet.maxPods: 60"]
    texts += [step for each in data["changes"][:1] for step in each["steps"][:1]]
    places = [printed.out.index(text) for text in texts]
    assert printed.code == 10 and printed.out.startswith("## ") and places == sorted(places)


@pytest.mark.parametrize("count", [1, long(2)])
def test_sigterm_ends_a_run_with_a_result(count: int) -> None:
    def terminate() -> None:
        for _ in range(count):
            signal.getsignal(signal.SIGTERM)(signal.SIGTERM, None)  # type: ignore[operator, misc]

    cluster, wanted = created(SMALL), {"kubelet": {"maxPods": 60}}
    report = cluster.run("up", wanted, listen=at("changing", terminate, "cp-1"))
    assert report.code == 1 and report.last["kind"] == "UpResult" and report.states["w-1"] == "skipped"
    cluster.run("up", wanted).require_success()
