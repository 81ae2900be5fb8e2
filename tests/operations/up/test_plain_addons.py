"""`plan` and `up` keep the cluster equal to a directory of manifests, and lose no data without consent."""

from __future__ import annotations

import base64
import json
import shutil
from pathlib import Path
from typing import Any

import pytest

from tests.fakes import manifests
from tests.fakes.datacentre.clusters import Cluster, Report, created
from tests.fakes.datacentre.copies import built_once

pytestmark = [pytest.mark.sim, pytest.mark.slow]

PLACES = {
    "ledger": ("ledgers", "team/shop"),
    "secret": ("secrets", "team/login"),
    "map": ("configmaps", "team/alerts"),
    "volume": ("persistentvolumes", "disk"),
    "kind": ("customresourcedefinitions", "ledgers.example.org"),
    "namespace": ("namespaces", "team"),
}
LEDGER = "Ledger.example.org team/shop"


def site(cluster: Cluster) -> Path:
    return Path(cluster.centre.directory, "addons/site")


def with_files() -> Cluster:
    cluster = created("cp-1")
    manifests.write(site(cluster))
    return cluster


@built_once
def _installed() -> Cluster:
    cluster = with_files()
    run(cluster, "up").require_success()
    return cluster


@pytest.fixture
def cluster() -> Cluster:
    return _installed()


def run(cluster: Cluster, line: str, **addons: Any) -> Report:
    return cluster.run(line, {"addonTemplates": {"directory": "addons"}, "addons": addons or {"site": {}}})


def missing(cluster: Cluster) -> set[str]:
    return {key for key, place in PLACES.items() if cluster.store.get(*place) is None}


def test_objects_are_planned_by_name_and_secrets_stay_hidden() -> None:
    cluster = with_files()
    reports = [run(cluster, line) for line in ("plan -v", "up -v", "plan", "addon show site")]
    assert [each.code for each in reports] == [10, 0, 0, 0]
    for obj in manifests.OBJECTS.values():
        name = "/".join(reversed(obj["metadata"].values()))
        assert f"create {obj['kind']} {name}" in reports[0].text
    assert not missing(cluster)
    readable = json.dumps(cluster.store.list("configmaps")) + "".join(each.text for each in reports)
    assert manifests.PASSWORD not in readable
    assert base64.b64encode(manifests.PASSWORD.encode()).decode() not in readable


@pytest.mark.parametrize(
    ("leaving", "asked", "deleted"),
    [
        ("map secret", (), "map secret"),
        ("kind namespace", (), ""),
        ("volume map", ("PersistentVolume disk",), "volume map"),
        ("ledger kind secret map namespace", (LEDGER,), "ledger kind secret map namespace"),
    ],
)
def test_objects_leave(cluster: Cluster, leaving: str, asked: tuple[str], deleted: str) -> None:
    manifests.write(site(cluster), without=leaving)
    planned = run(cluster, "plan")
    (summary,) = (
        e.get("message", "") for e in planned.of_kind("StepEvent") if e["step"] == "addons/site/delete"
    )
    assert {key for key, obj in manifests.OBJECTS.items() if f" {obj['kind']} " in summary} == {
        *deleted.split()
    }
    if asked:
        run(cluster, "up").require_refusal("KB_NOT_CONFIRMED", *asked, "--yes")
        run(cluster, "addon enable site").require_refusal("KB_NOT_CONFIRMED", *asked)
    run(cluster, "up --yes" if asked else "up").require_success()
    assert missing(cluster) == {*deleted.split()}
    assert run(cluster, "plan").code == 0


def test_the_step_itself_refuses(cluster: Cluster) -> None:
    manifests.write(site(cluster), without="ledger")
    text = "addonTemplates: {directory: addons}\naddons: {site: {}}\n"
    config = cluster.centre.write("init.yaml", f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n{text}")
    result = cluster.run_on("cp-1", f"init --config {config}")
    assert result.code and LEDGER in result.text and not missing(cluster)


def test_the_last_file_is_removed(cluster: Cluster) -> None:
    shutil.rmtree(site(cluster).parent)
    refused = run(cluster, "up --yes")
    assert refused.code and "enabled: false" in refused.text and not refused.changed
    run(cluster, "up", site={"enabled": False}).require_refusal("KB_NOT_CONFIRMED", LEDGER)
    run(cluster, "up --yes", site={"enabled": False}).require_success()
    assert missing(cluster) == PLACES.keys() - {"volume"}
    assert run(cluster, "plan", site={"enabled": False}).code == 0


def test_a_complete_file_omits_the_addon() -> None:
    cluster, settings = with_files(), {"complete": True, "addonTemplates": {"directory": "addons"}}
    cluster.run("up", {**settings, "addons": {"site": {}}}).require_success()
    shutil.rmtree(site(cluster).parent)
    cluster.run("up", settings).require_refusal("KB_NOT_CONFIRMED", LEDGER)
    cluster.run("up --yes", settings).require_success()
    assert missing(cluster) == PLACES.keys() - {"volume"}
    assert cluster.run("plan", settings).code == 0


def test_a_reviewed_plan_is_consent(cluster: Cluster) -> None:
    manifests.write(site(cluster), without="ledger secret")
    run(cluster, "plan --out reviewed.plan")
    assert manifests.PASSWORD not in Path(cluster.centre.directory, "reviewed.plan").read_text()
    run(cluster, "up --plan reviewed.plan").require_success()
    assert missing(cluster) == {"ledger", "secret"}


def test_a_renamed_directory_deletes_nothing(cluster: Cluster) -> None:
    def identities() -> list[str]:
        return [cluster.store.get(*place)["metadata"]["uid"] for place in PLACES.values()]

    before, addons = identities(), {"site": {"enabled": False}, "team": {}}
    site(cluster).rename(site(cluster).with_name("team"))
    run(cluster, "up", **addons).require_success()
    assert identities() == before
    assert run(cluster, "plan", **addons).code == 0
