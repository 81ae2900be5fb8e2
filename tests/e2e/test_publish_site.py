"""An operator goes from an empty machine to an HTTPS page in a browser, with the commands in docs/addons.md.

The site then gets a LoadBalancer address, an ACME certificate and monitoring. Finally, the same images run
the Gateway API conformance suite.
"""

from __future__ import annotations

import json
import re
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.e2e.support import acme_server, addons, gateway, gateway_suite
from tests.e2e.support.addons import free_addresses, opened, panels
from tests.e2e.support.browser import tab, visit
from tests.e2e.support.gateway import answers
from tests.e2e.support.harness import TOP, Machine, eventually, ill, repeatedly
from tests.e2e.support.kube import apply, kubectl

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(addons=True)]

HOST = "web.example.com"
PAGE = TOP / "docs/addons.md"
SECTION = "### From an empty machine to a page with HTTPS\n"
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


def test_five_documented_commands_show_the_page_in_a_browser(cp: Machine, tmp_path: Path) -> None:
    commands = PAGE.read_text().partition(SECTION)[2].split("```\n")[1]
    lines = re.sub(r"<<END\n.*?\nEND\n", "\n", commands, flags=re.DOTALL).splitlines()
    assert len(lines) == 5
    assert all(line.startswith(("sudo kubeboot ", "kubectl ")) for line in lines)
    done = cp.run("sudo", "-Hu", "vagrant", "sh", "-ec", f"cd\n{commands}")
    typed, authority = done.out + done.err, gateway.cluster_issuer(cp)
    found = re.search(r"gateway is enabled.*https://([\d.]+):(\d+)", typed)
    assert found, typed
    place = f"{found[1]}:{found[2]}"
    eventually("the page", 60, lambda: answers(place, HOST, "/", authority).startswith("200"))
    address, hosts = f"https://{HOST}:{found[2]}", {HOST: found[1]}
    picture = tmp_path / "page.png"
    assert WORKS in visit(address, picture, hosts=hosts, authority=authority).html
    assert WORKS not in visit(address, picture, hosts=hosts).html, "it trusts everybody"
    assert ill(cp) == []


def test_a_certificate_is_issued_through_acme(cp: Machine, tmp_path: Path) -> None:
    addons.enable(cp, "metallb", f"--set=addresses=[{free_addresses(cp)}]", "--set=controlPlanes=true")
    place = gateway.enable(cp)[0]
    with acme_server.running(f"{cp.address.rpartition('.')[0]}.1", place, tmp_path) as acme:
        dns = f"dns: {{upstream: ['{acme.address}:{acme.dns}']}}\n"
        config = f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n{dns}"
        cp.run("kubeboot", "init", "--config", "-", stdin=config.encode())
        values = [f"--set={name}={value}" for name, value in acme.options.items()]
        addons.enable(cp, "cert-manager", *values)
        kubectl(cp, "annotate", "--overwrite", "ingress", "web", "cert-manager.io/cluster-issuer=acme")
        authority = acme.root()
        took = eventually("HTTPS", 120, lambda: answers(place, HOST, "/", authority).startswith("200"))
        print(f"the certificate is served after {took:.0f} s")
    page = visit(f"https://{HOST}", tmp_path / "page.png", hosts={HOST: place}, authority=authority)
    assert WORKS in page.html
    assert ill(cp) == []


def test_monitoring_shows_requests_errors_latency_and_certificates(cp: Machine, tmp_path: Path) -> None:
    addons.enable(cp, "local-path")
    addons.enable(cp, "victoria-metrics", "--set", "interval=5")
    apply(cp, BROKEN)
    place = gateway.enable(cp)[0]

    def ask() -> None:
        for host in (HOST, HOST, "broken.example.com"):
            answers(place, host)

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
        assert [round(each) for each in values(days).values()] == [89]
        with tab(page.start, "1600,3600") as seen:
            eventually("the dashboard", 30, lambda: seen.evaluate(f"{ROW} != null"))
            seen.evaluate(f"{ROW}.click()")
            for word in ("2xx", "5xx", *services, *values(days)):
                eventually(word, 30, lambda word=word: word in seen.evaluate("document.body.innerText"))
            seen.draw(tmp_path / "dashboard.png")


def test_a_new_cluster_runs_the_gateway_provisioner(cp: Machine, tmp_path: Path) -> None:
    """The provisioner brings its own CRDs, and uses the addon's namespace."""
    cp.run("kubeboot", "reset", "--yes")
    cp.run("kubeboot", "init", "--single")
    gateway_suite.prepare(cp, tmp_path)


@pytest.mark.parametrize(("profile", "core", "extended"), [("TLS", 11, 0), ("GRPC", 12, 0), ("HTTP", 32, 21)])
def test_at_least_as_many_tests_pass_as_in_the_upstream_report(
    cp: Machine, tmp_path: Path, profile: str, core: int, extended: int
) -> None:
    """`core` and `extended` are the numbers of tests that Contour 1.33.0 passed."""
    found = gateway_suite.run(cp, tmp_path, profile)
    for level, wanted in (("core", core), ("extended", extended)):
        statistics = found.get(level, {}).get("statistics", {"Passed": 0, "Failed": 0})
        assert (statistics["Failed"], statistics["Passed"] >= wanted) == (0, True), found
