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


@pytest.fixture
def site(tmp_path: Path) -> Path:
    manifests.write(tmp_path / "addons/site")
    return tmp_path / "addons/site"


@pytest.fixture
def cluster(site: Path) -> Cluster:
    cluster = created("cp-1")
    run(cluster, site, "up").require_success()
    return cluster


def run(cluster: Cluster, site: Path, line: str, /, **addons: Any) -> Report:
    settings = {"addonTemplates": {"directory": str(site.parent)}, "addons": addons or {"site": {}}}
    return cluster.run(line, settings)


def missing(cluster: Cluster) -> set[str]:
    return {key for key, place in PLACES.items() if cluster.store.get(*place) is None}


def test_objects_are_planned_by_name_and_secrets_stay_hidden(site: Path) -> None:
    cluster = created("cp-1")
    reports = [run(cluster, site, line) for line in ("plan -v", "up -v", "plan", "addon show site")]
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
def test_objects_leave(cluster: Cluster, site: Path, leaving: str, asked: tuple[str], deleted: str) -> None:
    manifests.write(site, without=leaving)
    planned = run(cluster, site, "plan")
    (summary,) = (
        e.get("message", "") for e in planned.of_kind("StepEvent") if e["step"] == "addons/site/delete"
    )
    assert {key for key, obj in manifests.OBJECTS.items() if f" {obj['kind']} " in summary} == {
        *deleted.split()
    }
    if asked:
        run(cluster, site, "up").require_refusal("KB_NOT_CONFIRMED", *asked, "--yes")
        run(cluster, site, "addon enable site").require_refusal("KB_NOT_CONFIRMED", *asked)
    run(cluster, site, "up --yes" if asked else "up").require_success()
    assert missing(cluster) == {*deleted.split()}
    assert run(cluster, site, "plan").code == 0


def test_the_step_itself_refuses(cluster: Cluster, site: Path) -> None:
    manifests.write(site, without="ledger")
    text = f"addonTemplates: {{directory: {site.parent}}}\naddons: {{site: {{}}}}\n"
    config = cluster.centre.write("init.yaml", f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n{text}")
    result = cluster.run_on("cp-1", f"init --config {config}")
    assert result.code and LEDGER in result.text and not missing(cluster)


def test_the_last_file_is_removed(cluster: Cluster, site: Path) -> None:
    shutil.rmtree(site.parent)
    refused = run(cluster, site, "up --yes")
    assert refused.code and "enabled: false" in refused.text and not refused.changed
    run(cluster, site, "up", site={"enabled": False}).require_refusal("KB_NOT_CONFIRMED", LEDGER)
    run(cluster, site, "up --yes", site={"enabled": False}).require_success()
    assert missing(cluster) == PLACES.keys() - {"volume"}
    assert run(cluster, site, "plan", site={"enabled": False}).code == 0


def test_a_complete_file_omits_the_addon(site: Path) -> None:
    cluster, settings = created("cp-1"), {"complete": True, "addonTemplates": {"directory": str(site.parent)}}
    cluster.run("up", {**settings, "addons": {"site": {}}}).require_success()
    shutil.rmtree(site.parent)
    cluster.run("up", settings).require_refusal("KB_NOT_CONFIRMED", LEDGER)
    cluster.run("up --yes", settings).require_success()
    assert missing(cluster) == PLACES.keys() - {"volume"}
    assert cluster.run("plan", settings).code == 0


def test_a_reviewed_plan_is_consent(cluster: Cluster, site: Path) -> None:
    manifests.write(site, without="ledger secret")
    run(cluster, site, "plan --out reviewed.plan")
    assert manifests.PASSWORD not in Path(cluster.centre.directory, "reviewed.plan").read_text()
    run(cluster, site, "up --plan reviewed.plan").require_success()
    assert missing(cluster) == {"ledger", "secret"}


def test_a_renamed_directory_deletes_nothing(cluster: Cluster, site: Path) -> None:
    def identities() -> list[str]:
        return [cluster.store.get(*place)["metadata"]["uid"] for place in PLACES.values()]

    before, addons = identities(), {"site": {"enabled": False}, "team": {}}
    site.rename(site.with_name("team"))
    run(cluster, site, "up", **addons).require_success()
    assert identities() == before
    assert run(cluster, site, "plan", **addons).code == 0
