"""Chart values that become addon options. For any value, the addon has the objects that Helm renders."""

from __future__ import annotations

import hashlib
import json
import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.cluster.charts import import_chart
from kubeboot.cluster.charts.import_chart import ImportOptions
from kubeboot.components.optional_addons import objects
from kubeboot.config import addons
from kubeboot.config.spec import AddonTemplate, ClusterSpec
from kubeboot.kube.clients.api import Object
from tests.fakes.charts import an_object, use_chart

VALUES = {
    "replicaCount": 2,
    "ui": {"message": "hello", "color": ""},
    "ingress": {"enabled": False, "hosts": [{"host": "shop.example.com", "path": "/"}]},
    "metrics": {"enabled": True},
    "resources": {},
    "nodes": {"kind": "fast"},
    "args": ["--verbose"],
    "tag": "1.29.1",
}


def workload(values: Mapping[str, Any], config: Object) -> Object:
    """Return a typical chart Deployment, with optional parts and a checksum of its configuration."""
    args = [f"--message={values['ui']['message']}!", *values["args"], "--last"]
    container = {"name": "web", "image": f"nginx:{values['tag']}", "args": args}
    container |= {"resources": values["resources"]} if values["resources"] else {}
    container |= {"ports": [{"containerPort": 9000}]} if values["metrics"]["enabled"] else {}
    checksum = hashlib.sha256(json.dumps(config).encode()).hexdigest()
    pod = {"metadata": {"annotations": {"checksum/config": checksum}}, "spec": {"containers": [container]}}
    pod["spec"]["nodeSelector"] = {"os": "linux", **values["nodes"]}
    spec = {"replicas": values["replicaCount"], "selector": {}, "template": pod}
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec}


def rendered(values: Mapping[str, Any]) -> list[Object]:
    """Return the objects that the test chart renders for these values."""
    ui = values["ui"]
    text = f"message: {ui['message']}\nport: 80\n" + (f"color: {ui['color']}\n" if ui["color"] else "")
    config = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "web"}, "data": {"ui.yaml": text}}
    password = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "web"}}
    password["stringData"] = {"password": secrets.token_hex()}
    found = [config, password, workload(values, config)]
    if values["ingress"]["enabled"]:
        rules = [{"host": each["host"]} for each in values["ingress"]["hosts"]]
        ingress = {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web"}}
        found.append({**ingress, "spec": {"rules": rules}})
    return found


@pytest.fixture(autouse=True)
def chart(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make `helm` render the test chart."""
    use_chart(monkeypatch, rendered, VALUES)


def import_with(*options: str) -> None:
    import_chart.import_chart(ImportOptions("shop.tgz", options=options, replace=True))


def made(**options: object) -> Mapping[str, Object]:
    """Return the addon's objects by kind, loaded from its files."""
    description = yaml_text.load(Path("addons/shop/addon.yaml").read_text())
    files = AddonTemplate(description=description, objects=Path("addons/shop/objects.yaml.j2").read_text())
    spec = ClusterSpec(addons={"shop": options})
    return {obj["kind"]: obj for obj in objects.load(addons.parse("shop", files), spec, {})}


def container(found: Mapping[str, Object]) -> Mapping[str, Any]:
    first: Mapping[str, Any] = found["Deployment"]["spec"]["template"]["spec"]["containers"][0]
    return first


def test_an_option_is_inserted_wherever_the_chart_uses_its_value() -> None:
    import_with("replicas=replicaCount", "ui.message", "host=ingress.hosts.0.host")
    assert made()["Deployment"]["spec"]["replicas"] == 2
    found = made(replicas=3, message='two\nlines: "quoted" # {{ }}')
    assert found["Deployment"]["spec"]["replicas"] == 3
    assert container(found)["args"][0] == '--message=two\nlines: "quoted" # {{ }}!'
    assert (
        found["ConfigMap"]["data"]["ui.yaml"] == 'message: two\nlines: "quoted" # {{ }}\nport: 80\n'
    )  # as Helm would


def test_conditional_parts_of_a_chart_follow_the_option() -> None:
    import_with("ingress.enabled", "metrics.enabled", "ui.color", "resources")
    found = made()
    assert "Ingress" not in found
    assert container(found)["ports"] == [{"containerPort": 9000}]
    assert "resources" not in container(found)
    assert "color" not in found["ConfigMap"]["data"]["ui.yaml"]
    found = made(ingress=True, metrics=False, color="red", resources={"limits": {"memory": "1Gi"}})
    assert found["Ingress"]["spec"]["rules"] == [{"host": "shop.example.com"}]
    assert "ports" not in container(found)
    assert container(found)["resources"] == {"limits": {"memory": "1Gi"}}
    assert found["ConfigMap"]["data"]["ui.yaml"].endswith("color: red\n")


def test_list_and_mapping_options_are_merged_with_fixed_entries() -> None:
    import_with("args", "nodes")
    assert container(made())["args"] == ["--message=hello!", "--verbose", "--last"]
    found = made(args=["--one", "two: 2"], nodes={"zone": "a"})
    assert container(found)["args"] == ["--message=hello!", "--one", "two: 2", "--last"]
    assert found["Deployment"]["spec"]["template"]["spec"]["nodeSelector"] == {"os": "linux", "zone": "a"}


def test_pods_restart_when_an_option_changes_their_configuration() -> None:
    import_with("ui.message")
    checksums = {
        made(**options)["Deployment"]["spec"]["template"]["metadata"]["annotations"]["checksum/config"]
        for options in ({}, {"message": "welcome"})
    }
    assert len(checksums) == 2


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["ui.size"], "the chart has no value `ui.size`"),
        (["ingress.hosts.1.host"], "the chart has no value"),
        (["ui.message", "message=ui.color"], "`message` is already taken"),
        (["enabled=ingress.enabled"], "`enabled` is already taken"),
        (["1st=replicaCount"], "`1st` is invalid"),
        (["replicaCount", "tag"], "^tag "),
    ],
)
def test_an_invalid_option_is_reported_and_nothing_is_written(options: list[str], message: str) -> None:
    with pytest.raises(errors.KubebootError, match=message):
        import_with(*options)
    assert not Path("addons").exists()


def test_a_value_that_the_chart_computes_with_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    def doubled(values: Mapping[str, Any]) -> list[Object]:
        return rendered({**values, "replicaCount": values["replicaCount"] * 2})

    use_chart(monkeypatch, doubled, VALUES)
    with pytest.raises(
        errors.ConfigInvalid,
        match=r"^replicaCount cannot be an option: the chart does not insert .* in Deployment shop/web",
    ):
        import_with("ui.message", "replicaCount")


@pytest.mark.parametrize("limit", [0, 1, 5])
def test_a_numeric_option_can_determine_whether_an_object_exists(
    monkeypatch: pytest.MonkeyPatch, limit: int
) -> None:
    def with_budget(values: Mapping[str, Any]) -> list[Object]:
        budget = an_object("policy/v1", "PodDisruptionBudget", "web")
        return [*rendered(values), *([budget] if values["replicaCount"] > limit else [])]

    use_chart(monkeypatch, with_budget, VALUES)
    import_with("replicaCount")
    for number in range(8):
        found = made(replicaCount=number)
        assert found["Deployment"]["spec"]["replicas"] == number
        assert ("PodDisruptionBudget" in found) == (number > limit)


def test_a_checksum_is_a_hash_of_the_options_that_change_it() -> None:
    import_with("ui.message", "replicaCount")
    usual, scaled, changed = (
        made(**options)["Deployment"]["spec"]["template"]["metadata"]["annotations"]["checksum/config"]
        for options in ({}, {"replicaCount": 3}, {"message": "hunter2"})
    )
    assert usual == scaled != changed
    assert len(bytes.fromhex(changed)) == 32
