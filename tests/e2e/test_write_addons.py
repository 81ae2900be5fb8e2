"""An operator writes the addon of docs/writing-addons.md, and imports a chart whose CRDs are in another.

This journey needs none of the built-in addons' images.
"""

from __future__ import annotations

import json
import urllib.request
from pathlib import Path

import pytest

from kubeboot import render
from tests.e2e.support import addons, charts
from tests.e2e.support.addons import same_objects
from tests.e2e.support.harness import Lab, Machine, ill
from tests.e2e.support.kube import get, kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.own_addon import ENABLE, PAGE, give_files, give_image, greeting
from tests.e2e.support.workstation import kubeboot
from tests.fakes.charts import a_definition

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1)]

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


def give_chart(cp: Machine, place: Path, name: str, template: str, *options: str) -> None:
    with charts.helm_in(place):
        charts.write_chart(template, "{limit: 1000000, password: initial}", name)
        addons.copy_files(cp, charts.imported(name, options=options).directory)


def test_a_missing_image_is_reported_before_anything_changes(lab: Lab, cp: Machine, place: Path) -> None:
    cp.run("kubeboot", "init")
    lab["worker-1"].run(*join_command(cp))
    give_image(lab, place)
    give_files(cp, place, "docker.io/library/busybox:0.0.1")
    with same_objects(cp):
        done = cp.run(*ENABLE, check=False)
    assert (done.code, "KB_ADDON_IMAGES" in done.err) == (3, True), done.err
    assert "cp-1 lacks docker.io/library/busybox:0.0.1" in done.err


def test_the_example_addon_from_the_documentation_works(cp: Machine, place: Path) -> None:
    give_files(cp, place)
    with same_objects(cp):
        assert "create Deployment hello/hello" in cp.run(*ENABLE, "--dry-run").out
        cp.run(*ENABLE, "--set", "greeting=welcome")
        assert greeting(cp) == "welcome"
        cp.run("rm", "-r", "/root/addons")
        assert addons.enable(cp, "hello")["changed"] == 0
        cp.run("kubeboot", "init")
        assert addons.enabled(cp) == ["hello"]
        assert ill(cp) == []
        addons.disable(cp, "hello")


def test_open_prints_a_token_for_a_page_with_its_own_login(cp: Machine, place: Path) -> None:
    give_files(cp, place, more=f"page: {PAGE}\nlogin: hello/default\n")
    cp.run(*ENABLE)
    with addons.opening("hello", cp) as output:
        address, token = (output.readline().strip() for _ in range(2))
        page = addons.Page(address, urllib.request.build_opener(urllib.request.ProxyHandler({})))
        assert [json.loads(page.get("")) for _ in range(3)] == [{"greeting": "hello"}] * 3
    who = cp.run("kubectl", "--kubeconfig", "/dev/null", "--server", f"https://{cp.address}:6443",
                      "--insecure-skip-tls-verify", "--token", token, "auth", "whoami").out  # fmt: skip
    assert "system:serviceaccount:hello:default" in who
    addons.disable(cp, "hello")


def test_one_init_installs_both_charts(lab: Lab, cp: Machine, place: Path) -> None:
    give_chart(cp, place, "shop", SHOP, "password")
    give_chart(cp, place, "kinds", render.dump(a_definition("Installation")))
    kubeboot(lab, "down", "--yes")
    cp.run("kubeboot", "init", "--config", "-", stdin=CLUSTER)
    spec = kubectl(cp, "get", "installation", "default", "-o", "jsonpath={.spec}")
    assert spec == '{"limit":1000000,"operators":["="],"since":"2024-01-31"}'
    assert charts.enable(cp, "shop") == 0


def test_a_secret_option_of_a_chart_is_not_disclosed(cp: Machine) -> None:
    assert charts.enable(cp, "shop", "--set", "password=hunter3") > 0
    assert "hunter" not in kubectl(cp, "get", "configmaps", "-A", "-o", "yaml")
    assert "hunter" not in cp.run("kubeboot", "addon", "show", "shop").out
    homes = ("/var/log/kubeboot", "/var/lib/kubeboot", "/etc/kubeboot", "/etc/kubernetes")
    assert cp.run("grep", "-rlE", "hunter[23]", *homes, check=False).out == ""


def test_importing_a_chart_again_keeps_its_objects(cp: Machine, place: Path) -> None:
    uid = get(cp, "installation", "default")["metadata"]["uid"]
    give_chart(cp, place, "shop", SHOP, "password")  # this import knows that the kind is cluster-scoped
    charts.enable(cp, "shop")
    assert get(cp, "installation", "default")["metadata"]["uid"] == uid


def test_disabling_a_chart_follows_its_resource_policy(cp: Machine) -> None:
    assert "Secret shop/key is kept" in cp.run("kubeboot", "addon", "disable", "shop").err
    assert kubectl(cp, "get", "secrets,installations", "-n", "shop", "-o", "name").split() == ["secret/key"]
    kubectl(cp, "delete", "secret", "key", "-n", "shop")
    for name in ("shop", "kinds"):
        addons.disable(cp, name)
    assert "kubeboot-addon" not in kubectl(cp, "get", "secrets,configmaps", "-A")


def test_a_chart_with_an_unknown_kind_or_an_invalid_object_is_refused(cp: Machine, place: Path) -> None:
    def refusal(name: str) -> str:
        done = cp.run("kubeboot", "addon", "enable", name, "--templates", "/root/addons", check=False)
        assert "nothing was changed" in " ".join(done.err.split())
        assert name not in kubectl(cp, "get", "namespaces,configmaps", "-A")
        return " ".join(done.err.split())

    assert "does not have the kind Installation" in refusal("shop")
    give_chart(cp, place, "wrong", charts.head("a", "Secret") + "stringData: {a: 4711, b: 4712}")
    said = refusal("wrong")
    assert ".stringData.b: expected string" in said and "4711" not in said
