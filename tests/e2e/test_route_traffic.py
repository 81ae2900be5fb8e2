"""An operator imports charts into a hardened cluster, and routes external requests into it.

Third-party charts provide metrics and addresses at first. The `gateway` addon then serves every kind of
route, also while Contour is paused and after a machine has died.
"""

from __future__ import annotations

import subprocess
import time
from pathlib import Path

import pytest
from lablib import build, lock

from kubeboot import render
from tests.e2e.support import addons, bare, charts, component_programs, gateway
from tests.e2e.support.addon_uses import gives_addresses
from tests.e2e.support.addons import free_addresses, same_objects
from tests.e2e.support.gateway import GRPC, HOSTS, ROUTES, SHOP, answers, await_greeting
from tests.e2e.support.harness import Lab, Machine, eventually, ill
from tests.e2e.support.kube import apply, get, kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.power import power
from tests.fakes.charts import a_definition

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=2, addons=True)]

CLUSTER = b"""\
apiVersion: kubeboot.io/v1alpha1
kind: Cluster
addonTemplates: {directory: /root/addons}
addons: {shop: {password: hunter2}, kinds: {}}
"""
CA = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt"
METRICS = {"image": {"tag": "v0.8.1"}, "args": [f"--kubelet-certificate-authority={CA}"]}
"""The lab has only this version of the image."""


def test_one_init_installs_a_chart_and_the_chart_with_its_crd(cp: Machine, place: Path) -> None:
    charts.give_template(cp, place, "shop", charts.SHOP, "password")
    charts.give_template(cp, place, "kinds", render.dump(a_definition("Installation")))
    cp.run("kubeboot", "init", "--profile", "hardened", "--config", "-", stdin=CLUSTER)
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
    charts.give_template(cp, place, "wrong", charts.head("a", "Secret") + "stringData: {a: 4711, b: 4712}")
    said = refusal("wrong")
    assert ".stringData.b: expected string" in said and "4711" not in said


def test_two_workers_join(lab: Lab, cp: Machine) -> None:
    for name in ("worker-1", "worker-2"):
        lab[name].run(*join_command(cp))


def test_a_chart_is_enabled_upgraded_and_disabled(cp: Machine, tmp_path: Path) -> None:
    earlier, later = (
        component_programs.module_files("metrics-server", f"sigs.k8s.io/metrics-server@{version}")
        / "charts/metrics-server"
        for version in ("v0.7.2", "v0.8.1")
    )
    with charts.helm_in(tmp_path), same_objects(cp):
        charts.give(cp, "metrics", earlier, METRICS)
        assert charts.enable(cp, "metrics") > 0
        eventually("the worker's metrics", 60, lambda: "worker-1" in kubectl(cp, "top", "nodes"))
        charts.give(cp, "metrics", later, METRICS, "--option", "replicas")
        assert charts.enable(cp, "metrics", "--set", "replicas=2") > 0
        path = "jsonpath={.metadata.labels.helm\\.sh/chart} {.status.availableReplicas}"
        found = kubectl(cp, "get", "deployment", "-n", "metrics", "metrics-metrics-server", "-o", path)
        assert found == "metrics-server-3.13.0 2"
        assert "worker-1" in kubectl(cp, "top", "nodes")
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


def test_every_kind_of_route_is_served_from_outside(cp: Machine) -> None:
    authority = bare.authority("shop")
    apply(cp, SHOP)
    for host in HOSTS:
        gateway.give_certificate(cp, authority, host)
    places = gateway.enable(cp, "--set", "certificates={route.example.com: shop/route}")
    assert len(places) == 6, "two ports of three Nodes"
    apply(cp, ROUTES)
    for host in (*HOSTS, "proxy.example.com"):
        await_greeting(places[0], host)
    for host in HOSTS:
        await_greeting(places[1], host, authority.certificate)
    assert addons.enable(cp, "contour")["changed"] == 0
    assert ill(cp) == []


def test_websockets_and_grpc_are_proxied(cp: Machine) -> None:
    place = gateway.enable(cp)[0]
    for host in HOSTS:
        assert gateway.echo(place, host) == "to and fro", host
    locked = lock.load()
    apply(cp, GRPC.replace("IMAGE", locked.images["etcd"].name))
    client = build.executables(locked, "etcdctl")["etcdctl"]

    def call(*argv: str) -> str:
        command = (client, f"--endpoints=http://{place}", "--command-timeout=2s", *argv)
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()

    eventually("an answer by gRPC", 60, lambda: call("put", "word", "kept") == "OK")
    assert call("get", "word", "--print-value-only") == "kept"
    kubectl(cp, "delete", "grpcroute,service,pod", "grpc", "-n", "shop")


def test_an_ingress_gets_its_certificate_from_cert_manager(cp: Machine) -> None:
    place = gateway.enable(cp)[1]
    addons.enable(cp, "cert-manager")
    later = SHOP[SHOP.rindex("---\n") :].replace("name: web, namespace", "name: own, namespace", 1)
    later = later.replace("ingress.example", "own.example").replace("secretName: ingress", "secretName: own")
    apply(cp, later)
    kubectl(cp, "annotate", "ingress", "own", "-n", "shop", "cert-manager.io/cluster-issuer=cluster")
    authority = gateway.cluster_issuer(cp)
    await_greeting(place, "own.example.com", authority)
    assert addons.enable(cp, "cert-manager")["changed"] == 0
    assert ill(cp) == []
    addons.disable(cp, "cert-manager")
    assert answers(place, "own.example.com", "/", authority) == "200 greeted", "the certificate stays"
    kubectl(cp, "delete", "namespace", "cert-manager")
    kubectl(cp, "delete", "ingress", "own", "-n", "shop")
    addons.disable(cp, "cert-manager")
    assert "cert-manager" not in kubectl(cp, "get", "crds,namespaces", "-o", "name")


def test_with_metallb_the_gateway_gets_an_address_and_pods_see_the_client_ip(cp: Machine) -> None:
    network = cp.address.rpartition(".")[0]
    addons.enable(cp, "metallb", "--set", f"addresses=[{free_addresses(cp)}]")
    place = gateway.enable(cp)[0]
    assert place.startswith(f"{network}.20")
    await_greeting(place)
    assert answers(place, "route.example.com", "/cgi-bin/client") == f"200 {network}.1"


def test_a_new_certificate_is_served_without_a_restart(cp: Machine) -> None:
    place, other = gateway.enable(cp)[1], bare.authority("another")
    for host in HOSTS:
        gateway.give_certificate(cp, other, host)
        await_greeting(place, host, other.certificate)


def test_envoy_keeps_serving_while_contour_is_paused(cp: Machine, lab: Lab) -> None:
    place = gateway.enable(cp)[0]
    for machine in lab.machines:
        machine.run("pkill", "-STOP", "-f", "^contour serve")
    later = ROUTES.partition("---")[0].replace("name: web, namespace", "name: later, namespace")
    later = later.replace("route.example.com", "later.example.com")
    apply(cp, later)
    time.sleep(3)  # a running Contour would have configured the route by now
    assert answers(place, "route.example.com") == "200 greeted"
    assert answers(place, "later.example.com").startswith("404")
    for machine in lab.machines:
        machine.run("pkill", "-CONT", "-f", "^contour serve")
    await_greeting(place, "later.example.com")


def test_the_address_moves_when_its_machine_dies(cp: Machine, lab: Lab) -> None:
    place = gateway.enable(cp)[0]
    path = "jsonpath={.items[0].status.node}"
    node = kubectl(cp, "get", "servicel2statuses", "-n", "metallb-system", "-o", path)
    power(lab, lab[node], "kill")
    try:
        took = await_greeting(place)
        print(f"the address answers {took:.0f} s after {node} has died")
    finally:
        power(lab, lab[node], "start")
    eventually("all Nodes", 120, lambda: "NotReady" not in kubectl(cp, "get", "nodes"))


def test_routes_outlive_the_addon(cp: Machine) -> None:
    addons.disable(cp, "gateway")
    assert kubectl(cp, "get", "httproute", "-n", "shop", "web", "-o", "name")
    place = gateway.enable(cp)[0]
    await_greeting(place)


def test_disabling_the_addon_without_routes_removes_its_crds_and_namespace(cp: Machine) -> None:
    kubectl(cp, "delete", "namespace", "shop")
    addons.disable(cp, "gateway")
    assert "projectcontour" not in kubectl(cp, "get", "crds,namespaces", "-o", "name")
