"""An operator enables, uses and removes imported charts and built-in addons, and then uses IPv6 only.

The first cluster is hardened and has an external cloud provider, whose controller is a custom addon. Its
firewalls drop traffic by default, and its kubelets remove unused images, which no registry can replace.
"""

from __future__ import annotations

import json
from pathlib import Path
from urllib.parse import quote

import pytest

from kubeboot.base import yaml_text
from tests.e2e.support import addons, charts, component_programs, firewalls, image_collection, ip_families
from tests.e2e.support.addon_uses import (
    USES,
    await_metrics,
    closes_stores,
    finds_lines,
    gives_addresses,
    requires_passwords,
)
from tests.e2e.support.addons import free_addresses, same_objects
from tests.e2e.support.harness import SUPPORT, Lab, Machine, await_health, eventually, ill
from tests.e2e.support.kube import apply, configmaps, get, items, kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.verifying import verify
from tests.fakes.charts import a_definition

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1, addons=True, ipv6=True)]

NODE = """\
apiVersion: kubeboot.io/v1alpha1
kind: Cluster
node:
  kubeletExtraArgs: [{name: cloud-provider, value: external}]
"""
CLUSTER = f"""{NODE}
kubelet: {{serverTLSBootstrap: true}} # not the default with a cloud provider, but monitoring needs it
addonTemplates: {{directory: /root/addons}}
addons: {{lab-cloud: {{}}, shop: {{password: hunter2}}, kinds: {{}}}}
"""
CA = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt"
METRICS = {"image": {"tag": "v0.8.1"}, "args": [f"--kubelet-certificate-authority={CA}"]}
"""The lab has only this version of the image."""


@pytest.fixture(scope="module")
def before(cp: Machine) -> set[str]:
    """Return the cluster-scoped objects from before the first built-in addon."""
    return addons.cluster_objects(cp)


def test_the_cloud_controller_initializes_the_nodes(lab: Lab, cp: Machine, place: Path) -> None:
    for machine in lab.machines:
        machine.run("nft", "-f", "-", stdin=firewalls.RULES)
    addons.copy_files(cp, SUPPORT / "lab-cloud")
    charts.give_template(cp, place, "shop", charts.SHOP, "password")
    charts.give_template(cp, place, "kinds", yaml_text.dump(a_definition("Installation")))
    cp.run(
        "kubeboot", "init", "--profile=hardened", "--open-firewall", "--config", "-", stdin=CLUSTER.encode()
    )
    assert {pod["status"]["phase"] for pod in items(cp, "pods", "-A", "-lk8s-app=kube-dns")} == {"Running"}
    lab["worker-1"].run(*join_command(cp), "--open-firewall", "--config", "-", stdin=NODE.encode())
    specs = [node["spec"] for node in items(cp, "nodes")]
    assert {spec["providerID"] for spec in specs} == {"lab://cp-1", "lab://worker-1"}
    assert not any("uninitialized" in taint["key"] for spec in specs for taint in spec.get("taints", ()))
    assert ill(cp) == []
    image_collection.start(lab, place)


def test_init_also_installed_a_chart_and_the_chart_with_its_crd(cp: Machine) -> None:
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
    charts.give_template(cp, place, "shop", charts.SHOP, "password")  # now with the scope of the kind
    charts.enable(cp, "shop")
    assert get(cp, "installation", "default")["metadata"]["uid"] == uid


def test_a_chart_is_handed_over_and_taken_back(cp: Machine) -> None:
    def password() -> str:
        return str(get(cp, "secret", "-n", "shop", "key")["data"]["password"])

    original, changed = password(), "Zmx1eA=="
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "key", "namespace": "shop"}}
    charts.enable(cp, "shop", "--set", "managed=false")
    as_flux = ("apply", "--server-side", "--force-conflicts", "--field-manager=helm-controller", "-f", "-")
    kubectl(cp, *as_flux, stdin=yaml_text.dump(secret | {"data": {"password": changed}}).encode())
    cp.run("kubeboot", "init")
    assert charts.enable(cp, "shop") == 0
    assert cp.run("kubeboot", "addon", "disable", "shop", check=False).code != 0
    assert password() == changed and ill(cp) == []
    charts.enable(cp, "shop", "--set", "managed=true")
    assert password() == original


def test_disabling_a_chart_follows_its_resource_policy(cp: Machine) -> None:
    assert "Secret shop/key is kept" in cp.run("kubeboot", "addon", "disable", "shop").err
    assert kubectl(cp, "get", "secrets,installations", "-n", "shop", "-o", "name").split() == ["secret/key"]
    kubectl(cp, "delete", "secret", "key", "-n", "shop")
    for name in ("shop", "kinds"):
        addons.disable(cp, name)
    left = kubectl(cp, "get", "secrets,configmaps", "-A").split()
    assert [name for name in left if "kubeboot-addon" in name and "lab-cloud" not in name] == []


def test_a_chart_with_an_unknown_kind_or_an_invalid_object_is_refused(cp: Machine, place: Path) -> None:
    def refusal(name: str) -> str:
        done = cp.run("kubeboot", "addon", "enable", name, "--templates", "/root/addons", check=False)
        assert "nothing was changed" in " ".join(done.err.split())
        assert name not in kubectl(cp, "get", "namespaces,configmaps", "-A")
        return " ".join(done.err.split())

    assert "does not have the kind Installation" in refusal("shop")
    charts.give_template(cp, place, "wrong", charts.head("a", "Secret") + "stringData: {a: 4711, b: 4712}")
    said = refusal("wrong")
    assert ".stringData.b: expected string" in said and "4711" not in said


def test_a_chart_is_enabled_upgraded_and_disabled(cp: Machine, tmp_path: Path) -> None:
    earlier, later = (
        component_programs.module_files("metrics-server", f"sigs.k8s.io/metrics-server@{version}")
        / "charts/metrics-server"
        for version in ("v0.7.2", "v0.8.1")
    )
    with charts.helm_in(tmp_path), same_objects(cp):
        charts.give(cp, "metrics", earlier, METRICS)
        assert charts.enable(cp, "metrics") > 0
        await_metrics(cp)
        charts.give(cp, "metrics", later, METRICS, "--option", "replicas")
        assert charts.enable(cp, "metrics", "--set", "replicas=2") > 0
        path = "jsonpath={.metadata.labels.helm\\.sh/chart} {.status.availableReplicas}"
        found = kubectl(cp, "get", "deployment", "-n", "metrics", "metrics-metrics-server", "-o", path)
        assert found == "metrics-server-3.13.0 2"
        await_metrics(cp)
        assert charts.enable(cp, "metrics") == 0
        assert ill(cp) == []
        addons.disable(cp, "metrics")


def test_a_chart_with_custom_resources_and_webhooks_works(cp: Machine, tmp_path: Path) -> None:
    chart = component_programs.module_files("metallb", "go.universe.tf/metallb") / "charts/metallb"
    values = {"frrk8s": {"enabled": False}, "speaker": {"frr": {"enabled": False}}}
    pool = f"""
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {{name: pool, namespace: balancer}}
spec: {{addresses: [{free_addresses(cp)}]}}
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: {{name: pool, namespace: balancer}}
"""
    with charts.helm_in(tmp_path), same_objects(cp):
        charts.give(cp, "balancer", chart, values)
        assert charts.enable(cp, "balancer") > 0
        assert charts.enable(cp, "balancer") == 0
        apply(cp, pool)
        gives_addresses(cp)
        kubectl(cp, "delete", "-f", "-", stdin=pool.encode())
        addons.disable(cp, "balancer")


@pytest.mark.usefixtures("before")
@pytest.mark.parametrize("name", USES)
def test_an_addon_works(cp: Machine, name: str) -> None:
    addons.enable(cp, name, *([f"--set=addresses={free_addresses(cp)}"] if name == "metallb" else []))
    USES[name](cp)
    assert addons.enable(cp, name)["changed"] == 0
    assert ill(cp) == []


def test_the_addons_reach_each_other_through_the_firewalls(lab: Lab, cp: Machine) -> None:
    for machine, other in (lab.machines, lab.machines[::-1]):
        connect = ("timeout", "3", "bash", "-c", f"exec 3<>/dev/tcp/{other.address}/7946")
        eventually("MetalLB's speaker", 60, lambda m=machine, c=connect: m.run(*c, check=False).code == 0)
    addons.await_scrapes(cp, 2)
    assert ill(lab["worker-1"]) == []


def test_the_stores_are_closed_to_pods_of_other_namespaces(lab: Lab, cp: Machine) -> None:
    closes_stores(cp, lab["worker-1"])


def test_only_root_reaches_the_volumes_on_a_machine(lab: Lab) -> None:
    directory = "/opt/local-path-provisioner"
    holders = [machine for machine in lab.machines if machine.run("ls", directory, check=False).out]
    assert holders
    for machine in holders:
        assert machine.run("stat", "-c", "%a %U", directory).out == "700 root\n"


def test_only_metallbs_controller_on_the_control_plane_changes_services(cp: Machine) -> None:
    for account, code in (("controller", 0), ("speaker", 1)):
        user = f"--as=system:serviceaccount:metallb-system:{account}"
        ask = ("auth", "can-i", "update", "services", "--subresource=status", "-A", user)
        assert cp.run("kubectl", "--kubeconfig=/etc/kubernetes/admin.conf", *ask, check=False).code == code
    for selector in ("app=metallb,component=controller", "app=local-path-provisioner"):
        assert {pod["spec"]["nodeName"] for pod in items(cp, "pods", "-A", f"-l{selector}")} == {"cp-1"}


def test_verify_also_tests_a_volume(cp: Machine) -> None:
    verify(cp, skipped=("gateway",))


def test_all_pods_start_again_after_image_garbage_collection(lab: Lab) -> None:
    image_collection.check_pods_start_again(lab)


def test_without_enforced_policies_the_stores_require_a_password(cp: Machine) -> None:
    cp.run("kubeboot", "init", "--network-policies=false")
    addons.enable(cp, "victoria-metrics", "--set", "rules=[{record: own, expr: vector(1)}]")
    requires_passwords(cp)
    finds_lines(cp)
    with addons.opened("monitoring", cp) as page:

        def count(query: str) -> int:
            return len(json.loads(page.get(f"/api/v1/query?query={quote(query)}"))["data"]["result"])

        scraped = 'up{job=~"kube-state-metrics|own-rules"} == 1'
        eventually("the agents and the rule", 180, lambda: (count(scraped), count("own")) == (2, 1))
        groups = json.loads(page.get("/api/v1/rules"))["data"]["groups"]
        assert groups and not any(rule.get("lastError") for group in groups for rule in group["rules"])
    assert [finding for finding in ill(cp) if "victoria" in str(finding)] == []
    cp.run("kubeboot", "init", "--network-policies=true")
    assert "-login" not in kubectl(cp, "get", "secrets", "-A")


def test_the_addons_are_removed_completely(cp: Machine, before: set[str]) -> None:
    with same_objects(cp, before):
        for name in reversed(list(USES)):
            addons.disable(cp, name, "--delete-volumes")


def test_the_addons_work_over_ipv6(lab: Lab, cp: Machine) -> None:
    for machine in reversed(lab.machines):
        machine.run("kubeboot", "reset", "--yes")
        machine.run("rm", "-f", "/var/lib/kubelet/config.yaml.d/99-eager.conf")
        machine.run("nft", "delete", "table", "inet", "filter")
    cp.run("kubeboot", "init", *ip_families.IPV6)
    lab["worker-1"].run(*join_command(cp))
    prefix = ip_families.address(cp).rpartition(":")[0]
    addons.enable(cp, "metallb", "--set", f"addresses={prefix}:200-{prefix}:20f")
    for name in ("metrics-server", "local-path", "victoria-metrics", "victoria-logs", "gateway"):
        addons.enable(cp, name)
    addons.await_scrapes(cp, 2)
    apply(cp, ip_families.WEB)
    kubectl(cp, "create", "ingress", "web", "--class=contour", "--rule=/*=web:80")
    [ingress] = get(cp, "service", "-n", "projectcontour", "envoy")["status"]["loadBalancer"]["ingress"]
    eventually("the site", 120, lambda: ip_families.answers(lab["worker-1"], ingress["ip"]))


def test_a_snapshot_is_restored_over_ipv6(lab: Lab, cp: Machine) -> None:
    kubectl(cp, "create", "configmap", "kept")
    cp.run("kubeboot", "etcd", "snapshot", "save", "/root/etcd.db")
    kubectl(cp, "delete", "configmap", "kept")
    cp.run("kubeboot", "etcd", "snapshot", "restore", "/root/etcd.db", "--yes")
    eventually("the ConfigMap", 60, lambda: "configmap/kept" in configmaps(cp))
    await_health(*lab.machines, seconds=300)
