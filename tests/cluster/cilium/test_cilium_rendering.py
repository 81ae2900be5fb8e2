"""Cilium's chart is rendered when its version or values change, and the cluster keeps the result."""

from __future__ import annotations

import datetime
import json
from types import SimpleNamespace
from typing import Any

import pytest
import yaml

from kubeboot.artifacts import tools
from kubeboot.cluster.cilium import rendering
from tests.fakes.datacentre import cilium, cilium_chart, clusters
from tests.fakes.datacentre.clusters import SINGLE, SMALL, Cluster

pytestmark = pytest.mark.sim
DEBUG = {"values": {"debug": {"enabled": True}}}


@pytest.fixture
def cluster() -> Cluster:
    created = clusters.created(SINGLE, **cilium.SETTINGS)
    created.centre.renderings.clear()
    return created


def addon(**options: object) -> dict[str, Any]:
    return {"addons": {"cilium": options}}


def agent_tag(cluster: Cluster) -> str:
    pod = cluster.store.get("daemonsets", "kube-system/cilium")["spec"]["template"]["spec"]
    return str(pod["containers"][0]["image"].rpartition(":")[2])


def setting(cluster: Cluster, name: str) -> str:
    return str(cluster.store.get("configmaps", "kube-system/cilium-config")["data"][name])


def test_the_plan_shows_the_effect_of_a_value_and_changes_nothing(cluster: Cluster) -> None:
    config = cluster.centre.config(SINGLE, **addon(**DEBUG))
    plan = cluster.centre.run(f"plan --config {config}", on="workstation")
    assert (
        "cilium-config" in plan.text and "debug" in plan.text and "DaemonSet kube-system/cilium" in plan.text
    )
    assert setting(cluster, "debug") == "false"


def test_a_value_stays_until_it_is_removed(cluster: Cluster) -> None:
    cluster.run("up", addon(**DEBUG)).require_success()
    assert not cluster.run("up").require_success().changed
    cluster.run("up", addon(values={"debug": None})).require_success()
    assert setting(cluster, "debug") == "false"


def test_init_and_addon_enable_change_values_too(cluster: Cluster) -> None:
    cluster.run("addon enable cilium --set 'values={debug: {enabled: true}}'").require_success()
    assert setting(cluster, "debug") == "true"
    cluster.run_on("cp-1", "init").require_success()
    assert (setting(cluster, "debug"), cluster.centre.renderings) == ("true", ["1.20.5"])


def test_only_the_user_changes_the_version(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tools, "available_chart_version", lambda _: "1.21.3")
    cluster.run("up", addon(**DEBUG)).require_success()
    assert agent_tag(cluster) == "v1.20.5"
    cluster.run("up", addon(version="v1.21.0")).require_success()
    for settings in ({}, addon(version=None), {"addonTemplates": {"directory": None}}):
        cluster.run("up", settings).require_success()
        assert agent_tag(cluster) == "v1.21.0"


@pytest.mark.parametrize(
    ("options", "between"),
    [
        ({"version": "1.22.0"}, "1.21"),
        ({"version": "1.18.9"}, "1.19"),
        ({"values": {"image": {"tag": "v1.22.1"}}}, "1.21"),
    ],
)
def test_no_minor_version_is_skipped(cluster: Cluster, options: dict[str, Any], between: str) -> None:
    cluster.run("up", addon(**options)).require_refusal("KB_VERSION", "1.20.5", f"release of {between}")
    assert cluster.centre.renderings == []


def test_without_its_record_it_is_left_alone_until_the_user_takes_it_back(cluster: Cluster) -> None:
    cluster.run("up", addon(version="1.21.0", **DEBUG)).require_success()
    del cluster.store.tables["configmaps"]["kube-system/kubeboot-addon-cilium"]
    report = cluster.run("up").require_success()
    assert any("no record of its values" in each for each in report.warnings)
    assert setting(cluster, "debug") == "true"
    cluster.run("up", addon(managed=True)).require_success()
    assert (setting(cluster, "debug"), agent_tag(cluster)) == ("false", "v1.21.0")


def test_taking_it_back_skips_no_minor_version_either(cluster: Cluster) -> None:
    cluster.run("up", addon(managed=False)).require_success()
    agents = cluster.store.get("daemonsets", "kube-system/cilium")
    cluster.put(json.loads(json.dumps(agents).replace("cilium:v1.20.5", "cilium:v1.22.1")))
    assert not cluster.run("up").require_success().changed
    cluster.run("up", addon(managed=True)).require_refusal("KB_VERSION", "set it to 1.22.1")


@pytest.mark.parametrize(
    ("line", "settings", "reason", "words"),
    [
        ("up", addon(values={"debug": {"enabled": "very"}}), "KB_ADDON", "/debug/enabled"),
        ("up", addon(values={"ipam": {"mode": "eni"}}), "KB_CONFIG", "ipam.mode"),
        ("up", addon(enabled=False), "KB_CONFIG", "cannot be disabled"),
        ("up --pod-network flannel", {}, "KB_IMMUTABLE", "networking.podNetwork"),
        ("up --network-encryption wireguard", {}, "KB_CONFIG", "addons.cilium.values"),
        ("addon disable cilium --yes", {}, "KB_ADDON", "addons.cilium.managed"),
        ("addon enable cilium --set 'values={tunnelPort: 4789}'", {}, "KB_ADDON", "kubeboot up"),
        ("addon enable cilium --set 'values={agent: false}'", {}, "KB_CONFIG", "values.agent"),
        (
            "up --pod-network-cidr 10.244.0.0/16,fd00:244::/56 --service-cidr 10.96.0.0/12,fd00:96::/112",
            {},
            "KB_PREFLIGHT",
            "new cluster",
        ),
    ],
)
def test_an_impossible_change_is_refused_beforehand(
    cluster: Cluster, line: str, settings: dict[str, Any], reason: str, words: str
) -> None:
    cluster.run(line, settings).require_refusal(reason, words)


def test_a_cluster_with_flannel_cannot_get_cilium() -> None:
    cluster = clusters.created(SMALL)
    cluster.run("up --pod-network cilium").require_refusal("KB_IMMUTABLE", "it is flannel, not cilium")
    cluster.run("up", addon(**DEBUG)).require_refusal("KB_CONFIG", "podNetwork: cilium")
    cluster.run("addon enable cilium").require_refusal("KB_ADDON", "podNetwork: cilium")
    cluster.run("addon show cilium --print-values").require_refusal("KB_ADDON", "podNetwork: cilium")
    assert cluster.centre.renderings == []


def test_generated_certificates_are_renewed_before_they_expire(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def certificate() -> str:
        return str(cluster.store.get("secrets", "kube-system/hubble-server-certs")["data"]["tls.crt"])

    cluster.run("up", addon(values={"hubble": {"enabled": True}})).require_success()
    first = certificate()
    assert not cluster.run("up").require_success().changed
    for days, is_renewed in ((330, False), (340, True)):
        later = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=days)
        clock = SimpleNamespace(UTC=datetime.UTC, datetime=SimpleNamespace(now=lambda _, later=later: later))
        monkeypatch.setattr(rendering, "datetime", clock)
        cluster.run("up").require_success()
        assert (certificate() != first) == is_renewed


def test_a_value_that_reaches_a_secret_is_shown_only_on_request(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def objects(version: str, values: Any) -> Any:
        meta = {"name": "cilium-azure", "namespace": "kube-system"}
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": meta, "stringData": values["azure"]}
        return (*original(version, values), secret)

    original, password = cilium_chart.objects, "correct-horse-battery"
    monkeypatch.setattr(cilium_chart, "objects", objects)
    settings = addon(values={"azure": {"clientSecret": password}})
    for line in ("plan -v", "up -v", "addon show cilium", "addon list", "doctor"):
        assert password not in cluster.run(line, settings).text
    assert password not in json.dumps(list(cluster.store.list("configmaps")))
    assert password in cluster.run("addon show cilium --print-values").text


def test_the_printed_values_render_the_objects_that_run() -> None:
    cluster = clusters.created(SMALL, **cilium.SETTINGS)
    cluster.run("up", addon(**DEBUG)).require_success()
    cluster.run("up", addon(managed=False, values={"debug": {"enabled": False}})).require_success()
    printed = cluster.centre.run("addon show cilium --print-values", on="cp-1").require_success().out
    assert "1.20.5" in printed.splitlines()[0]
    rendered = {obj["kind"]: obj for obj in cilium_chart.objects("1.20.5", yaml.safe_load(printed))}
    assert (
        rendered["ConfigMap"]["data"] == cluster.store.get("configmaps", "kube-system/cilium-config")["data"]
    )
    assert rendered["Deployment"]["spec"]["replicas"] == 1


def test_helm_manages_the_fields_only_while_it_is_handed_over(cluster: Cluster) -> None:
    for is_managed, manager in ((False, "helm"), (True, "kubeboot")):
        cluster.run("up", addon(managed=is_managed)).require_success()
        entries = cluster.store.get("daemonsets", "kube-system/cilium")["metadata"]["managedFields"]
        assert [(each["manager"], each["operation"]) for each in entries] == [(manager, "Apply")]
        assert not cluster.run("up").require_success().changed


def test_the_operator_runs_on_a_control_plane_with_the_users_taint(cluster: Cluster) -> None:
    cluster.run("up", {"node": {"taints": [{"key": "dedicated", "effect": "NoSchedule"}]}}).require_success()
    assert not cluster.run("up").require_success().changed
    pod = cluster.store.get("deployments", "kube-system/cilium-operator")["spec"]["template"]["spec"]
    assert {"key": "dedicated", "operator": "Exists"} in pod["tolerations"]
