"""Go from an empty machine to an HTTPS page in a browser, using only the commands in docs/addons.md.

Later tests add a LoadBalancer address, an ACME certificate and monitoring.
"""

from __future__ import annotations

import base64
import json
import re
from pathlib import Path
from urllib.parse import quote

import pytest

from kubeboot.pki import build as pki
from tests.e2e.support import acme_server
from tests.e2e.support.browser import tab, visit
from tests.e2e.support.harness import TOP, Lab, eventually, ill, repeatedly
from tests.e2e.support.kube import kubectl
from tests.e2e.test_addons import apply, free_addresses, opened, panels
from tests.e2e.test_gateway import answers, enable

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=1, addons=True)]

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


def commands() -> str:
    """Return the commands from docs/addons.md."""
    return PAGE.read_text().partition(SECTION)[2].split("```\n")[1]


@pytest.fixture(scope="module")
def typed(lab: Lab) -> str:
    """Run the commands as a user with sudo rights, and return their output."""
    done = lab["cp-1"].run("sudo", "-Hu", "vagrant", "sh", "-ec", f"cd\n{commands()}")
    return done.out + done.err


@pytest.fixture(scope="module")
def authority(typed: str, lab: Lab) -> bytes:
    """Return the CA certificate that users import into their browsers."""
    path = "jsonpath={.data.ca\\.crt}"
    return base64.b64decode(
        kubectl(lab["cp-1"], "get", "secret", "cluster", "-n", "cert-manager", "-o", path)
    )


def test_the_documented_procedure_has_five_commands() -> None:
    lines = re.sub(r"<<END\n.*?\nEND\n", "\n", commands(), flags=re.DOTALL).splitlines()
    assert len(lines) == 5
    assert all(line.startswith(("sudo kubeboot ", "kubectl ")) for line in lines)


def test_a_browser_shows_the_page(typed: str, authority: bytes, lab: Lab, tmp_path: Path) -> None:
    found = re.search(r"gateway is enabled.*https://([\d.]+):(\d+)", typed)
    assert found, typed
    place = f"{found[1]}:{found[2]}"
    eventually(
        "the page", 60, lambda: answers(place, HOST, "/", pki.KeyPair(authority, b"")).startswith("200")
    )
    address, hosts = f"https://{HOST}:{found[2]}", {HOST: found[1]}
    picture = tmp_path / "page.png"
    assert WORKS in visit(address, picture, hosts=hosts, authority=authority).html
    assert WORKS not in visit(address, picture, hosts=hosts).html, "it trusts everybody"
    assert ill(lab["cp-1"]) == []


def test_a_certificate_is_issued_through_acme(typed: str, lab: Lab, tmp_path: Path) -> None:
    cp = lab["cp-1"]
    cp.run("kubeboot", "addon", "enable", "metallb", "--set", f"addresses=[{free_addresses(cp)}]",
           "--set", "controlPlanes=true")  # fmt: skip
    place = enable(cp)[0]
    with acme_server.running(f"{cp.address.rpartition('.')[0]}.1", place, tmp_path) as acme:
        dns = f"dns: {{upstream: ['{acme.address}:{acme.dns}']}}\n"
        config = f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n{dns}"
        cp.run("kubeboot", "init", "--config", "-", stdin=config.encode())
        values = [f"--set={name}={value}" for name, value in acme.options.items()]
        cp.run("kubeboot", "addon", "enable", "cert-manager", *values)
        kubectl(cp, "annotate", "--overwrite", "ingress", "web", "cert-manager.io/cluster-issuer=acme")
        authority = pki.KeyPair(acme.root(), b"")
        took = eventually("HTTPS", 120, lambda: answers(place, HOST, "/", authority).startswith("200"))
        print(f"the certificate is served after {took:.0f} s")
    page = visit(
        f"https://{HOST}", tmp_path / "page.png", hosts={HOST: place}, authority=authority.certificate
    )
    assert WORKS in page.html
    assert ill(cp) == []


def test_monitoring_shows_requests_errors_latency_and_certificates(
    typed: str, lab: Lab, tmp_path: Path
) -> None:
    cp = lab["cp-1"]
    cp.run("kubeboot", "addon", "enable", "local-path")
    cp.run("kubeboot", "addon", "enable", "victoria-metrics", "--set", "interval=5")
    apply(cp, BROKEN)
    place = enable(cp)[0]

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
