"""A chart whose CustomResourceDefinitions are in a second chart, on a real API server."""

from __future__ import annotations

import pytest

from kubeboot import render
from tests.e2e.support.harness import Lab
from tests.e2e.support.kube import kubectl
from tests.e2e.test_charts_against_helm import head, imported, write_chart
from tests.e2e.test_imported_chart import enable
from tests.fakes.charts import a_definition

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=1, workers=0)]

SHOP = """\
apiVersion: example.org/v1
kind: Installation
metadata: {name: default}
spec: {since: 2024-01-31, operators: [=], limit: {{ .Values.limit }} }
---
apiVersion: v1
kind: Secret
metadata: {name: key, annotations: {helm.sh/resource-policy: keep}}
stringData: {password: {{ .Values.password | quote }} }
"""
CLUSTER = b"""\
apiVersion: kubeboot.io/v1alpha1
kind: Cluster
networking: {podNetwork: none}
addonTemplates: {directory: /root/addons}
addons: {shop: {password: hunter2}, kinds: {}}
"""


def test_both_charts_install_in_one_init_and_the_dependent_chart_alone_is_refused(lab: Lab) -> None:
    cp = lab["cp-1"]

    def give(name: str, template: str, *options: str) -> None:
        write_chart(template, "{limit: 1000000, password: initial}", name)
        for path in imported(name, options=options).directory.iterdir():
            cp.run("install", "-D", "/dev/stdin", f"/root/{path}", stdin=path.read_bytes())

    def installation(field: str) -> str:
        return kubectl(cp, "get", "installation", "default", "-o", f"jsonpath={{.{field}}}")

    def refusal(name: str) -> str:
        done = cp.run("kubeboot", "addon", "enable", name, "--templates", "/root/addons", check=False)
        assert "nothing was changed" in " ".join(done.err.split())
        assert name not in kubectl(cp, "get", "namespaces,configmaps", "-A")
        return " ".join(done.err.split())

    give("shop", SHOP, "password")
    give("kinds", render.dump(a_definition("Installation")))
    cp.run("kubeboot", "init", "--config", "-", stdin=CLUSTER)
    assert installation("spec") == '{"limit":1000000,"operators":["="],"since":"2024-01-31"}'
    assert enable(cp, "shop") == 0
    assert enable(cp, "shop", "--set", "password=hunter3") > 0
    assert "hunter" not in kubectl(cp, "get", "configmaps", "-A", "-o", "yaml")
    assert "hunter" not in cp.run("kubeboot", "addon", "show", "shop").out
    homes = ("/var/log/kubeboot", "/var/lib/kubeboot", "/etc/kubeboot", "/etc/kubernetes")
    assert cp.run("grep", "-rlE", "hunter[23]", *homes, check=False).out == ""

    uid = installation("metadata.uid")
    give("shop", SHOP, "password")  # this import knows that the kind is cluster-scoped
    enable(cp, "shop")
    assert installation("metadata.uid") == uid

    assert "Secret shop/key is kept" in cp.run("kubeboot", "addon", "disable", "shop").err
    assert kubectl(cp, "get", "secrets,installations", "-n", "shop", "-o", "name").split() == ["secret/key"]
    kubectl(cp, "delete", "secret", "key", "-n", "shop")
    for name in ("shop", "kinds"):
        cp.run("kubeboot", "addon", "disable", name)
    assert "kubeboot-addon" not in kubectl(cp, "get", "secrets,configmaps", "-A")
    assert "does not have the kind Installation" in refusal("shop")
    give("wrong", head("a", "Secret") + "stringData: {a: 4711, b: 4712}")
    said = refusal("wrong")
    assert ".stringData.b: expected string" in said and "4711" not in said
