"""An addon with `managed: false` is installed once, and then left to another tool until it is taken back."""

from __future__ import annotations

import copy
import json
from typing import Any

import pytest

from kubeboot.config import addons
from kubeboot.config.spec import ClusterSpec
from tests.fakes import managed_fields
from tests.fakes.datacentre import clusters
from tests.fakes.datacentre.centre import KILLED, PASSPHRASE, DataCentre
from tests.fakes.datacentre.clusters import NEW, SINGLE, Cluster, at, kill
from tests.fakes.datacentre.copies import built_once
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

SETTINGS, RECORD = "shop/settings", "kube-system/kubeboot-addon-shop"
OBJECTS = """\
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: shop}
data: {colour: "{{ options.OPTION }}"}
"""
KINDS = ("deployments", "daemonsets", "services", "configmaps", "serviceaccounts", "clusterroles")


def shop(option: str = "colour", default: object = "red", **more: object) -> dict[str, Any]:
    """Return the files of a custom addon with one option."""
    about = {"title": "a value", "type": "boolean" if default is True else "string", "default": default}
    question = {"ask": "Does it exist?", "path": "/api/v1/namespaces/shop/configmaps/settings"}
    description = {"title": "a shop", "options": {option: about | more}, "question": question}
    files = {"description": description, "objects": OBJECTS.replace("OPTION", option)}
    return {"addonTemplates": {"inline": {"shop": files}}}


def edit(cluster: Cluster) -> None:
    """Change a value as a GitOps controller does."""
    entry = managed_fields._entry("helm-controller", "Apply", [("data", "colour")])
    cluster.patch("configmaps", SETTINGS, data={"colour": "green"}, metadata={"managedFields": [entry]})


def colour(cluster: Cluster) -> str:
    return str(cluster.store.get("configmaps", SETTINGS)["data"]["colour"])


def objects(cluster: Cluster) -> dict[str, Any]:
    """Return the objects of all addons, without their records and what controllers write."""
    found = {}
    for kind in KINDS:
        for obj in cluster.store.list(kind):
            meta = obj["metadata"]
            if "kubeboot.io/addon" in meta.get("labels", {}) and "kubeboot-addon-" not in meta["name"]:
                content = {key: value for key, value in obj.items() if key not in ("metadata", "status")}
                found[f"{kind} {meta.get('namespace')}/{meta['name']}"] = copy.deepcopy(content)
    return found


@built_once
def _handed_over() -> Cluster:
    listed = {"shop": {}, "metrics-server": {}, "local-path": {}}
    cluster = clusters.created(SINGLE, addons=listed, **shop())
    edit(cluster)
    cluster.patch("deployments", "kube-system/metrics-server", spec={"minReadySeconds": 1, "replicas": 0})
    cluster.store.delete("services", "kube-system/metrics-server")
    before = objects(cluster)
    cluster.run("up", {"addons": {name: {"managed": False} for name in listed}, **shop()}).require_success()
    assert objects(cluster) == before
    return cluster


@pytest.fixture
def cluster() -> Cluster:
    return _handed_over()


def test_no_update_changes_it(cluster: Cluster) -> None:
    before = objects(cluster)
    cluster.run_on("cp-1", "init").require_success()
    for line in ("up", "addon enable shop", "addon enable metrics-server", f"upgrade apply {NEW} --yes"):
        cluster.run(line).require_success()
        assert objects(cluster) == before, line


@pytest.mark.long
def test_no_rotation_or_restore_changes_it(cluster: Cluster) -> None:
    before = objects(cluster)
    rotation = cluster.run("certs rotate-ca ca --yes")
    rotation.require_success()
    assert any("handed over" in each and "metrics-server" in each for each in rotation.warnings)
    assert objects(cluster) == before
    for line in ("etcd snapshot save ./etcd.db", "etcd snapshot restore ./etcd.db --yes", "init"):
        cluster.run_on("cp-1", line).require_success()
    cluster.run(f"backup create all.backup {PASSPHRASE}").require_success()
    for line in ("down --yes", f"restore all.backup {PASSPHRASE} --yes", "up"):
        cluster.run(line).require_success()
    assert objects(cluster) == before


@pytest.mark.parametrize("line", ["plan", "doctor", "status", "upgrade plan"])
def test_no_report_names_it(cluster: Cluster, line: str) -> None:
    report = cluster.run(line)
    assert report.code == 0 or line == "upgrade plan"
    text = json.dumps(report.last).replace('"addons.metrics-server"', "")  # The file lacks this setting.
    assert "metrics-server" not in text and SETTINGS not in text


def test_it_is_not_removed(cluster: Cluster) -> None:
    words = ("--set managed=true", "kubeboot-addon-shop")
    cluster.run("addon disable shop").require_refusal("KB_ADDON", *words)
    for listed in ({"shop": {"enabled": False}}, {"shop": None}, None):
        cluster.run("up", {"addons": listed}).require_refusal("KB_CONFIG", *words)
    without_files = cluster.fork()
    assert without_files.run("up", {"addons": None, "addonTemplates": None}).code
    assert without_files.run("up", {"addons": {"shop": None}, "addonTemplates": None}).code
    assert colour(without_files) == "green"
    cluster.run("up", {"addons": {"shop": {"enabled": False, "managed": True}}}).require_success()
    assert not cluster.store.get("configmaps", SETTINGS) and not cluster.store.get("configmaps", RECORD)


def test_new_options_wait_until_it_is_taken_back(cluster: Cluster) -> None:
    report = cluster.run("addon enable shop --set colour=blue")
    assert "stored, but not applied" in report.warnings[0] and report.last["managed"] is False
    back = {"addons": {"shop": {"managed": True}}, **shop()}
    plan = cluster.run("plan", back)
    assert plan.code == 10 and SETTINGS in json.dumps(plan.events) and colour(cluster) == "green"
    cluster.run("up", back).require_success()
    assert colour(cluster) == "blue"
    edit(cluster)
    assert any("`addons.shop.managed: false`" in each for each in cluster.run("up").warnings)
    assert colour(cluster) == "blue"


def test_an_addon_that_needs_it_can_be_enabled(cluster: Cluster) -> None:
    cluster.run("addon enable victoria-logs --no-wait").require_success()


def test_a_forgotten_addon_keeps_its_objects(cluster: Cluster) -> None:
    cluster.store.delete("configmaps", RECORD)
    cluster.run("up").require_success()
    assert colour(cluster) == "green"


@pytest.mark.parametrize(
    "step", ["configmap-shop-settings", *map(long, ("record", "namespace-shop", "recorded"))]
)
def test_an_interrupted_creation_is_finished(step: str) -> None:
    cluster = Cluster(DataCentre(), SINGLE)
    settings = {"addons": {"shop": {"managed": False}}, **shop(secret=True)}
    assert cluster.run("up", settings, listen=at(f"addons/shop/{step}", kill)).code == KILLED
    cluster.run("up", settings).require_success()
    assert colour(cluster) == "red"
    edit(cluster)
    assert not cluster.run("up").changed


def test_every_built_in_addon_is_installed_once() -> None:
    cluster = clusters.created(SINGLE)
    for name in dict.fromkeys(("local-path", *addons.shipped())):  # Others need its volumes.
        earlier = objects(cluster)
        more = " --set addresses=10.0.0.200-10.0.0.209" if name == "metallb" else ""
        cluster.run(f"addon enable {name} --set managed=false --no-wait{more}").require_success()
        assert objects(cluster).keys() > earlier.keys(), name
    for kind, key in map(str.split, objects(cluster)):
        if kind == "deployments":
            cluster.patch(kind, key, spec={"replicas": 0})
        else:
            cluster.store.delete(kind, key.removeprefix("None/"))
    before = objects(cluster)
    cluster.run("up").require_success()
    assert objects(cluster) == before and cluster.run("plan").code == 0


def test_an_own_option_keeps_its_meaning() -> None:
    cluster = clusters.created(SINGLE)
    cluster.run("up", {"addons": {"shop": {"managed": False}}, **shop("managed", True)}).require_success()
    edit(cluster)
    assert any("its own option `managed`" in each for each in cluster.run("up").warnings)
    assert colour(cluster).lower() == "false"
    cluster.run("up", {"addons": {"shop": None}}).require_success()
    assert not cluster.store.get("configmaps", SETTINGS)


def test_new_files_with_that_option_do_not_take_it_back(cluster: Cluster) -> None:
    cluster.run("addon enable shop", shop("managed", True)).require_refusal("KB_ADDON", "another name")


@pytest.mark.parametrize("name", ["flannel", "coredns"])
def test_core_components_cannot_be_handed_over(cluster: Cluster, name: str) -> None:
    cluster.run(f"addon enable {name} --set managed=false").require_refusal("KB_ADDON", "cannot be handed")
    cluster.run("up", {"addons": {name: {"managed": False}}}).require_refusal("KB_CONFIG", "cannot be handed")


def test_its_images_are_still_needed() -> None:
    spec = ClusterSpec(addons={"metrics-server": {"managed": False}})
    assert any("/metrics-server:" in image for image in addons.images(spec).values())
