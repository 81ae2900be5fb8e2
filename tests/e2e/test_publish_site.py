"""An operator goes from an empty machine to an HTTPS page in a browser.

The cluster is then hardened and gets workers. The site gets a LoadBalancer address, an ACME certificate and
monitoring. The gateway serves every kind of route, also while Contour is paused and after a machine has died.
Finally, its images run the Gateway API conformance suite.
"""

from __future__ import annotations

import json
import re
import subprocess
import time
from pathlib import Path
from urllib.parse import quote

import pytest
from lablib import build, lock

from tests.e2e.support import acme_server, addons, bare, cluster_issuer, gateway, gateway_suite, worker_rights
from tests.e2e.support.addons import free_addresses, opened, opening, panels
from tests.e2e.support.browser import tab, visit
from tests.e2e.support.gateway import GRPC, HOSTS, ROUTES, SHOP, answers, await_greeting
from tests.e2e.support.harness import Lab, Machine, await_health, eventually, ill, repeatedly
from tests.e2e.support.kube import KUBECTL, apply, get, kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.power import boot, power
from tests.e2e.support.verifying import verify

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=2, addons=True)]

HOST = "web.example.com"
NAT_ADDRESS = "10.0.2.15"
"""Every lab machine has this address on its first interface, where the test host cannot reach it."""
COMMANDS = """\
sudo kubeboot init --single
sudo kubeboot addon enable gateway           # prints the address, like https://10.0.0.11:31234
sudo kubeboot addon enable cert-manager --set names=web.example.com
sudo kubeboot kubeconfig > admin.conf
kubectl --kubeconfig admin.conf apply -f - <<END
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers: [{name: web, image: "docker.io/library/httpd:2.4"}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, annotations: {cert-manager.io/cluster-issuer: cluster}}
spec:
  tls: [{hosts: [web.example.com], secretName: web}]
  rules:
  - host: web.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
END
"""
WORKS = "It works!"
ROW = "[...document.querySelectorAll('header')].find(each => each.innerText.includes('HTTP from outside'))"
"""The heading on the dashboard that opens the gateway's graphs."""
BROKEN = """\
apiVersion: v1
kind: Service
metadata: {name: broken}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 81}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: broken}
spec:
  rules:
  - host: broken.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: broken, port: {number: 80}}}}]}
"""
"""An Ingress whose Service targets a port on which nothing listens."""


@pytest.fixture(scope="module")
def address(cp: Machine) -> str:
    """Enable MetalLB, and return the address that the gateway gets."""
    addons.enable(cp, "metallb", f"--set=addresses=[{free_addresses(cp)}]")
    return gateway.enable(cp)[0]


def test_five_commands_show_the_page_in_a_browser(cp: Machine, tmp_path: Path) -> None:
    done = cp.run("sudo", "-Hu", "vagrant", "sh", "-ec", f"cd\n{COMMANDS}")
    typed, authority = done.out + done.err, gateway.cluster_issuer(cp)
    found = re.search(r"gateway is enabled.*https://([\d.]+):(\d+)", typed)
    assert found, typed
    place = f"{found[1]}:{found[2]}"
    eventually("the page", 60, lambda: answers(place, HOST, "/", authority).startswith("200"))
    url, hosts = f"https://{HOST}:{found[2]}", {HOST: found[1]}
    picture = tmp_path / "page.png"
    assert WORKS in visit(url, picture, hosts=hosts, authority=authority).html
    assert WORKS not in visit(url, picture, hosts=hosts).html, "it trusts everybody"
    assert ill(cp) == []


def test_the_issuer_signs_only_listed_names_and_no_ca(cp: Machine) -> None:
    cluster_issuer.check_limits(cp, HOST)


def test_every_node_of_a_hardened_cluster_serves_the_page(lab: Lab, cp: Machine) -> None:
    cp.run("kubeboot", "init", "--profile=hardened")
    baseline = (
        "label",
        "--overwrite",
        "namespace/cert-manager",
        "pod-security.kubernetes.io/enforce=baseline",
    )
    assert cp.run(*KUBECTL, *baseline, "--dry-run=server").err == ""
    for name in ("worker-1", "worker-2"):
        lab[name].run(*join_command(cp))
    eventually("two ports of three Nodes", 60, lambda: len(gateway.enable(cp)) == 6)
    for port, authority in zip(gateway.enable(cp), (b"", gateway.cluster_issuer(cp)) * 3, strict=True):
        eventually(port, 60, lambda p=port, a=authority: WORKS in answers(p, HOST, "/", a))


def test_verify_also_tests_the_gateway(cp: Machine) -> None:
    verify(cp, skipped=("volume",))


def test_no_token_of_a_worker_has_power_over_the_cluster(lab: Lab, cp: Machine, address: str) -> None:
    assert worker_rights.granted(cp, lab["worker-1"]) == set()
    eventually("the page", 30, lambda: WORKS in answers(address, HOST))


def test_the_nodes_own_addresses_serve_the_page_beside_metallb(lab: Lab, cp: Machine, address: str) -> None:
    worker, second = lab["worker-1"], f"{cp.address.rpartition('.')[0]}.199"
    nodes = {machine.address for machine in lab.machines}
    published = nodes | {NAT_ADDRESS}
    assert set(gateway.enable(cp, "--set=nodeAddresses=true")) == published
    worker.run("ip", "address", "add", f"{second}/32", "dev", "lo")
    for place in (*nodes, second, address):
        eventually(place, 30, lambda place=place: WORKS in answers(place, HOST))
    worker.run("ip", "address", "delete", f"{second}/32", "dev", "lo")
    eventually("the address to be withdrawn", 30, lambda: gateway.node_addresses(cp) == published)
    assert addons.enable(cp, "gateway")["changed"] == 0
    assert gateway.enable(cp, "--set=nodeAddresses=false")[0] == address
    eventually("a closed port", 30, lambda: "ConnectionRefused" in answers(worker.address, HOST))


def test_a_certificate_is_issued_through_acme(cp: Machine, address: str, tmp_path: Path) -> None:
    with acme_server.running(f"{cp.address.rpartition('.')[0]}.1", address, tmp_path) as acme:
        dns = f"dns: {{upstream: ['{acme.address}:{acme.dns}']}}\n"
        config = f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n{dns}"
        cp.run("kubeboot", "init", "--config", "-", stdin=config.encode())
        values = [f"--set={name}={value}" for name, value in acme.options.items()]
        addons.enable(cp, "cert-manager", *values)
        kubectl(cp, "annotate", "--overwrite", "ingress", "web", "cert-manager.io/cluster-issuer=acme")
        authority = acme.root()
        took = eventually("HTTPS", 120, lambda: answers(address, HOST, "/", authority).startswith("200"))
        print(f"the certificate is served after {took:.0f} s")
        assert addons.enable(cp, "cert-manager")["changed"] == 0
        assert ill(cp) == []
        addons.disable(cp, "cert-manager")
    page = visit(f"https://{HOST}", tmp_path / "page.png", hosts={HOST: address}, authority=authority)
    assert WORKS in page.html, "the certificate outlives cert-manager"


def test_monitoring_shows_the_traffic_and_certificates(cp: Machine, address: str, tmp_path: Path) -> None:
    addons.enable(cp, "local-path")
    addons.enable(cp, "victoria-metrics", "--set", "interval=5")
    apply(cp, BROKEN)

    def ask() -> None:
        for host in (HOST, HOST, "broken.example.com"):
            answers(address, host)

    with repeatedly(ask, 0.2), opened("monitoring", cp) as page:

        def values(query: str) -> dict[str, float]:
            """Return the latest value of each series in a graph, keyed by its first label."""
            found = json.loads(page.get(f"/api/v1/query_range?step=5&query={quote(query)}"))["data"]["result"]
            return {next(iter(each["metric"].values())): float(each["values"][-1][1]) for each in found}

        requests, errors, latency, days = (
            panel["expr"][0] for panel in panels(page) if "envoy_" in panel["expr"][0]
        )
        eventually("requests", 120, lambda: values(requests).keys() >= {"2", "5"})
        services = {"default_web_80": 0, "default_broken_80": 100}
        eventually("errors", 60, lambda: services.items() <= values(errors).items())
        assert 0 < values(latency)["default_web_80"] < 2000
        assert {round(each) for each in values(days).values()} == {89}
        with opening("monitoring", cp) as output, tab(output.readline().strip(), "1600,3600") as seen:
            eventually("the dashboard", 30, lambda: seen.evaluate(f"{ROW} != null"))
            seen.evaluate(f"{ROW}.click()")
            for word in ("2xx", "5xx", *services, *values(days)):
                eventually(word, 30, lambda word=word: word in seen.evaluate("document.body.innerText"))
            seen.draw(tmp_path / "dashboard.png")
    addons.disable(cp, "victoria-metrics")


def test_cert_manager_is_removed_completely_after_the_site(cp: Machine) -> None:
    kubectl(cp, "delete", "ingress/web", "ingress/broken", "namespace/cert-manager")
    addons.disable(cp, "cert-manager")
    assert "cert-manager" not in kubectl(cp, "get", "crds,namespaces", "-o", "name")


def test_every_kind_of_route_is_served_and_pods_see_the_client_ip(cp: Machine, address: str) -> None:
    authority, network = bare.authority("shop"), cp.address.rpartition(".")[0]
    assert address.startswith(f"{network}.20")
    apply(cp, SHOP)
    for host in HOSTS:
        gateway.give_certificate(cp, authority, host)
    gateway.enable(cp, "--set", "certificates={route.example.com: shop/route}")
    apply(cp, ROUTES)
    kubectl(cp, "rollout", "status", "-n", "shop", "deployment/web", "--timeout=120s")
    for host in (*HOSTS, "proxy.example.com"):
        await_greeting(address, host)
    for host in HOSTS:
        await_greeting(address, host, authority.certificate)
    assert answers(address, "route.example.com", "/cgi-bin/client") == f"200 {network}.1"
    assert addons.enable(cp, "contour")["changed"] == 0
    assert ill(cp) == []


def test_websockets_and_grpc_are_proxied(cp: Machine, address: str) -> None:
    for host in HOSTS:
        assert gateway.echo(address, host) == "to and fro", host
    locked = lock.load()
    apply(cp, GRPC.replace("IMAGE", locked.images["etcd"].name))
    client = build.executables(locked, "etcdctl")["etcdctl"]

    def call(*argv: str) -> str:
        command = (client, f"--endpoints=http://{address}:80", "--command-timeout=2s", *argv)
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()

    eventually("an answer by gRPC", 60, lambda: call("put", "word", "kept") == "OK")
    assert call("get", "word", "--print-value-only") == "kept"
    kubectl(cp, "delete", "grpcroute,service,pod", "grpc", "-n", "shop")


def test_a_new_certificate_is_served_without_a_restart(cp: Machine, address: str) -> None:
    other = bare.authority("another")
    for host in HOSTS:
        gateway.give_certificate(cp, other, host)
        await_greeting(address, host, other.certificate)


def test_the_workers_run_only_envoy_without_a_token(cp: Machine, lab: Lab, address: str) -> None:
    pods = [each["spec"] for each in get(cp, "pods", "-n", "projectcontour")["items"]]
    on_workers = [each for each in pods if each["nodeName"] != "cp-1"]
    assert {container["name"] for each in on_workers for container in each["containers"]} == {"envoy"}
    assert not any("projected" in volume for each in on_workers for volume in each["volumes"])
    kubelet = ("kubectl", "--kubeconfig=/etc/kubernetes/kubelet.conf", "-n", "projectcontour")
    asked = lab["worker-1"].run("sh", "-c", f"{' '.join(kubelet)} get secret contour-xds 2>&1 || true")
    assert "Forbidden" in asked.out


def test_envoy_accepts_new_certificates_for_contour(cp: Machine, address: str) -> None:
    kubectl(cp, "delete", "secret", "envoy-xds", "-n", "projectcontour")
    gateway.enable(cp)
    kubectl(cp, "rollout", "restart", "-n", "projectcontour", "deployment/contour-controller")
    gateway.enable(cp)
    renewed = ROUTES.partition("---")[0].replace("name: web, namespace", "name: renewed, namespace")
    apply(cp, renewed.replace("route.example.com", "renewed.example.com"))
    eventually("the route", 180, lambda: answers(address, "renewed.example.com") == "200 greeted")


def test_envoy_keeps_serving_while_contour_is_paused(cp: Machine, address: str) -> None:
    cp.run("pkill", "-STOP", "-f", "^contour serve")
    later = ROUTES.partition("---")[0].replace("name: web, namespace", "name: later, namespace")
    later = later.replace("route.example.com", "later.example.com")
    apply(cp, later)
    time.sleep(3)  # a running Contour would have configured the route by now
    assert answers(address, "route.example.com") == "200 greeted"
    assert answers(address, "later.example.com").startswith("404")
    cp.run("pkill", "-CONT", "-f", "^contour serve")
    await_greeting(address, "later.example.com")


def test_the_address_moves_when_its_machine_dies(cp: Machine, lab: Lab, address: str) -> None:
    path = "jsonpath={.items[0].status.node}"
    node = kubectl(cp, "get", "servicel2statuses", "-n", "metallb-system", "-o", path)
    power(lab, lab[node], "kill")
    try:
        took = await_greeting(address)
        print(f"the address answers {took:.0f} s after {node} has died")
    finally:
        boot(lab, node)
    await_health(lab[node], cp, seconds=240)  # the control plane may be the machine that died
    eventually("all Nodes", 120, lambda: "NotReady" not in kubectl(cp, "get", "nodes"))


def test_routes_outlive_the_addon(cp: Machine) -> None:
    addons.disable(cp, "gateway")
    assert kubectl(cp, "get", "httproute", "-n", "shop", "web", "-o", "name")
    await_greeting(gateway.enable(cp)[0])


def test_disabling_the_addon_without_routes_removes_its_crds_and_namespace(cp: Machine) -> None:
    kubectl(cp, "delete", "namespace", "shop")
    addons.disable(cp, "gateway")
    assert "projectcontour" not in kubectl(cp, "get", "crds,namespaces", "-o", "name")


def test_as_many_conformance_tests_pass_as_in_the_upstream_report(cp: Machine, tmp_path: Path) -> None:
    kubectl(cp, "cordon", "worker-1", "worker-2")
    gateway_suite.prepare(cp, tmp_path)
    report = gateway_suite.run(cp, tmp_path)
    for profile, passed in gateway_suite.UPSTREAM.items():
        for level, wanted in passed.items():
            found = report[profile].get(level, {}).get("statistics", {"Passed": 0, "Failed": 0})
            assert found["Failed"] <= 1 and found["Passed"] + found["Failed"] >= wanted, report[profile]
            for test in report[profile][level]["failedTests"] if found["Failed"] else ():
                assert gateway_suite.passes_alone(cp, tmp_path, test), report[profile]
