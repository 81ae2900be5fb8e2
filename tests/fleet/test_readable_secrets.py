"""No run publishes a password unless the user has asked for that. One that is already readable fails last."""

from __future__ import annotations

import json
from typing import Any
from unittest import mock

import pytest

from kubeboot.components.optional_addons import readable_credentials
from kubeboot.components.runtime import crictl
from tests.fakes.datacentre import clusters, earlier
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.clusters import Cluster
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

ACCEPT = "--ignore-preflight-errors=ReadablePassword"
URL = "postgres://app:hunter2@db/shop"
IN_SECRET = (
    "apiVersion: v1\nkind: Secret\nmetadata: {name: shop, namespace: default}\n"
    "stringData: {url: {{ options.url | quoted }}}\n"
)
IN_CONFIG_MAP = IN_SECRET.replace("Secret", "ConfigMap").replace("stringData", "data")
EXAMPLE = IN_CONFIG_MAP.replace("{{ options.url | quoted }}", '"postgres://USER:PASSWORD@HOST"')


def variable(value: str) -> dict[str, Any]:
    return {"scheduler": {"extraEnvs": [{"name": "DB_PASSWORD", "value": value}]}}


def patch(value: str) -> dict[str, Any]:
    text = json.dumps({"metadata": {"annotations": {"password": value}}})
    return {"patches": {"inline": [{"target": "kube-scheduler", "patch": text}]}}


def test_a_new_cluster_does_not_get_a_password() -> None:
    centre = DataCentre()
    for command, on in (("up", None), ("init", "cp-1"), ("cloud-init --virtual-ip 10.0.0.100", None)):
        file = centre.config("cp-1", **variable("hunter2"))
        result = centre.run(f"{command} --config {file}", **({"on": on} if on else {}))
        assert result.code == 3 and ACCEPT in result.text, result.text
        assert not result.changes and "hunter2" not in result.text


@pytest.mark.parametrize("setting", [variable, long(patch)])
def test_a_stored_password_fails_up_last_and_another_is_refused(setting: Any) -> None:
    cluster = clusters.created("cp-1")
    cluster.run("up", setting("hunter2")).require_refusal("KB_PREFLIGHT", "ReadablePassword")
    cluster.run(f"up {ACCEPT}", setting("hunter2")).require_success()
    cluster.run("up", setting("hunter3")).require_refusal("KB_PREFLIGHT", "ReadablePassword")
    cluster["cp-1"].remove(crictl.CONFIG)
    result = cluster.run("up")
    assert (result.code, result.last["reason"]) == (1, "KB_DECISION") and "hunter2" not in result.text
    assert cluster["cp-1"].read(crictl.CONFIG)
    cluster.run(f"up {ACCEPT}").require_success()
    cluster.run("up", {"scheduler": {"extraEnvs": None}, "patches": None}).require_success()


def test_a_cluster_of_the_last_release_does_not_get_a_password() -> None:
    centre = earlier.revived(earlier.V1_4).centre
    more = {"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster", **variable("hunter2")}
    result = centre.run(f"up --config cluster.yaml --config {centre.write('more.yaml', json.dumps(more))}")
    assert result.code == 3 and ACCEPT in result.text and not result.changes


def shop(*objects: str, secret: bool = False, url: str = URL) -> dict[str, Any]:
    description = {
        "title": "a shop",
        "options": {"url": {"title": "the database", "secret": secret}},
        "question": {"ask": "Is it there?", "path": "/api/v1/namespaces/default", "expect": "status.phase"},
    }
    template = {"description": description, "objects": "---\n".join(objects)}
    return {"addonTemplates": {"inline": {"shop": template}}, "addons": {"shop": {"url": url}}}


def is_readable(cluster: Cluster) -> bool:
    return "hunter" in json.dumps(list(cluster.store.list("configmaps")))


def test_an_addon_keeps_the_credentials_of_its_options_in_secrets() -> None:
    cluster = clusters.created("cp-1")
    result = cluster.run("up", shop(IN_CONFIG_MAP))
    assert result.code == 1 and "ConfigMap default/shop" in result.text and "hunter" not in result.text
    assert not is_readable(cluster)
    cluster.run("up", shop(IN_SECRET, EXAMPLE)).require_success()
    assert not is_readable(cluster)


def test_an_addon_that_already_shows_its_credentials_keeps_running() -> None:
    cluster = clusters.created("cp-1")
    with mock.patch.object(readable_credentials, "steps", return_value=()):
        cluster.run("up", shop(IN_CONFIG_MAP)).require_success()
    result = cluster.run("up")
    assert (result.code, result.last["reason"]) == (1, "KB_DECISION") and is_readable(cluster)
    assert cluster.run("up", shop(IN_CONFIG_MAP, url=URL.replace("2", "3"))).code == 1
    assert "hunter3" not in json.dumps(list(cluster.store.list("configmaps")))
    cluster.run("up", shop(IN_SECRET)).require_success()
    assert not is_readable(cluster)


@pytest.mark.parametrize("secret", [False, True])
def test_an_old_import_does_not_get_a_secret_option_in_its_annotations(secret: bool) -> None:
    deployment = """\
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop, namespace: default}
spec:
  selector: {matchLabels: {app: shop}}
  template:
    metadata:
      labels: {app: shop}
      annotations:
        checksum: {{ ("0 " ~ (options | tojson)) | quoted }}
    spec: {containers: [{name: shop, image: registry.k8s.io/pause:3}]}
"""
    cluster = clusters.created("cp-1")
    result = cluster.run("up", shop(deployment, secret=secret, url="hunter2") | {"single": True})
    assert ("addon import CHART --replace" in result.text) == secret
    assert (cluster.store.get("deployments", "default/shop") is None) == secret
