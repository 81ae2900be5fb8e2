"""Preflight reads an issuer's discovery document from the control plane, as its API server will."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from kubeboot.components.node.machine_paths import CA_STORES
from kubeboot.config.existing_cluster import from_data
from kubeboot.config.node import NodeSettings, Role
from kubeboot.kube.clients import http
from kubeboot.preflight import checks, oidc
from kubeboot.preflight.model import PreflightContext
from tests.fakes import tls
from tests.fakes.entries import File
from tests.fakes.host import FakeHost
from tests.kube.support import by_path

pytestmark = pytest.mark.sim

DOCUMENT = "/.well-known/openid-configuration"


@pytest.fixture
def url(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    monkeypatch.setattr(FakeHost, "dial", staticmethod(http.dial_directly))
    answers: dict[str, tls.Reply] = {}
    with tls.serving(by_path(answers)) as server:
        answers[DOCUMENT] = tls.reply({"issuer": server.url})
        answers["/internal"] = tls.reply({"issuer": f"{server.url}/public"})
        answers[f"/down{DOCUMENT}"] = tls.Reply(hang_up=True)
        yield server.url


def findings(role: Role = "control_plane", **fields: Any) -> list[str]:
    host = FakeHost()
    host.files[CA_STORES[0]] = File("# Főtanúsítvány\n".encode() + tls.authority().certificate)
    context = PreflightContext(from_data(fields), NodeSettings("a", "192.0.2.11", role), host.facts(), host)
    return [f"{each}; {each.hint}" for each in checks.run_checks(context, oidc.CHECKS)]


def issuers(url: str, **fields: str) -> list[dict[str, Any]]:
    return [{"issuerURL": url, "audiences": ["kubernetes"], **fields}]


def test_a_working_issuer_is_verified_with_the_machines_cas(url: str) -> None:
    assert findings(oidc=issuers(url)) == []
    assert findings(oidc=issuers(f"{url}/public", discoveryURL=f"{url}/internal")) == []


@pytest.mark.parametrize(
    ("path", "fields", "expected"),
    [
        ("/", {}, "set `issuerURL` to exactly that URL"),
        ("/realm", {}, "no discovery document (HTTP 404)"),
        ("/down", {}, "check that the issuer is running"),
        ("", {"certificateAuthority": tls.authority("other").certificate.decode()}, "`certificateAuthority`"),
    ],
)
def test_an_unusable_issuer_is_a_warning(url: str, path: str, fields: dict[str, str], expected: str) -> None:
    (found,) = findings(oidc=issuers(url + path, **fields))
    assert found.startswith("[WARNING OIDCIssuer]") and expected in found


def test_workers_and_api_servers_with_a_proxy_are_not_checked(url: str) -> None:
    broken, proxy = issuers(f"{url}/down"), {"extraEnvs": [{"name": "HTTPS_PROXY", "value": url}]}
    assert findings("worker", oidc=broken) == findings(oidc=broken, apiServer=proxy) == []


def test_a_cluster_with_flags_is_told_of_the_field() -> None:
    (found,) = findings(
        profile="default", apiServer={"extraArgs": [{"name": "oidc-client-id", "value": "a"}]}
    )
    assert found.startswith("[WARNING OIDCFlags]") and "anonymous" in found and "the field `oidc`" in found
