"""`doctor`'s checks of the keys that API servers share, for Secret encryption and ServiceAccount tokens."""

from __future__ import annotations

import base64
import dataclasses
import json
from collections.abc import Iterable, Mapping
from typing import Any

import pytest

from kubeboot.base.paths import ADMIN_CONF
from kubeboot.components.load_balancer import haproxy
from kubeboot.config.spec import ApiServer, Argument, ClusterSpec
from kubeboot.kube.clients import client
from kubeboot.kube.clients.api import ApiError, ApiUnavailable
from kubeboot.kube.clients.http import Response
from kubeboot.operations.doctor import control_plane
from kubeboot.operations.doctor.context import DoctorContext
from kubeboot.pki import kubeconfig
from kubeboot.preflight.model import Finding
from tests.fakes import tls
from tests.fakes.healthy_cluster import host_of, well
from tests.operations.doctor.support import ScriptedMember

pytestmark = pytest.mark.sim


def _stored(*values: bytes) -> ScriptedMember:
    """Return an etcd member that stores Secrets s0, s1 … with these values, and can sort either way."""

    def ask(path: str, body: Mapping[str, Any]) -> dict[str, Any]:
        if (path, base64.b64decode(body["range_end"])) != ("/v3/kv/range", b"/registry/secrets0"):
            return {}
        rows = [
            {"key": base64.b64encode(b"/registry/secrets/a/s%d" % n), "value": base64.b64encode(value)}
            for n, value in enumerate(values)
        ]
        found = rows if body["sort_order"] == "ASCEND" else rows[::-1]
        return {"kvs": found[: body["limit"]]}

    return ScriptedMember(ask)


def unencrypted(*values: bytes) -> Iterable[Finding]:
    return control_plane.unencrypted_secrets(_stored(*values), "/registry/secrets/")


def test_an_unencrypted_secret_is_found_among_the_oldest_and_the_newest() -> None:
    sealed, clear = b"k8s:enc:secretbox:v1:key1:x", b"k8s\x00\n\x0c"
    assert list(unencrypted(*[sealed] * 200)) == []
    for values in ([clear, *[sealed] * 199], [*[sealed] * 199, clear]):
        [said] = unencrypted(*values)
        assert (said.name, said.level) == ("SecretsInClear", "error") and "a/s" in said.message
    [said] = unencrypted(*[clear] * 9)
    assert said.message.endswith("a/s0, a/s1, a/s2 and more")


def test_secrets_are_read_under_the_etcd_prefix_of_the_api_server(monkeypatch: pytest.MonkeyPatch) -> None:
    context = encrypted()
    monkeypatch.setattr(control_plane, "connect_member", lambda *_: _stored(b"k8s\x00"))
    monkeypatch.setattr(haproxy, "read_api_servers", lambda _: ())
    assert [said.name for said in control_plane.encryption(context)] == ["SecretsInClear"]
    elsewhere = (Argument(name="etcd-prefix", value="/prod"),)
    spec = ClusterSpec(api_server=ApiServer(encrypt_secrets=True, extra_args=elsewhere))
    assert list(control_plane.encryption(dataclasses.replace(context, spec=spec))) == []


def encrypted() -> DoctorContext:
    """Return the context of a control plane that knows two API servers and encrypts Secrets."""
    patient = dataclasses.replace(well(), spec=ClusterSpec(api_server=ApiServer(encrypt_secrets=True)))
    own = kubeconfig.Kubeconfig("k", "https://192.0.2.11:6443", tls.authority().certificate, token="t")
    host_of(patient).write(ADMIN_CONF, kubeconfig.encode(own))
    lines = "".join(f"    server {a} {a}\n" for a in ("192.0.2.11:6443", "192.0.2.12:6443"))
    host_of(patient).write(haproxy.CONFIG, lines.encode())
    return patient


def test_an_api_server_that_cannot_read_secrets_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    def listed(self: client.Client, *what: object) -> None:
        if "192.0.2.12" in self.server:
            raise ApiError("unable to transform key: no matching prefix found", status=500)

    monkeypatch.setattr(control_plane, "connect_member", lambda *_: _stored())
    monkeypatch.setattr(client.Client, "readiness_problem", lambda *_: None)
    monkeypatch.setattr(client.Client, "get", lambda self, *what: {})
    monkeypatch.setattr(client.Client, "list", listed)
    [said] = control_plane.encryption(encrypted())
    assert said.name == "Encryption-192.0.2.12:6443" and "no matching prefix" in said.message
    assert list(control_plane.encryption(well())) == []
    assert list(control_plane.encryption(dataclasses.replace(encrypted(), control_plane=False))) == []


def test_an_api_server_without_etcd_is_not_blamed_on_encryption(monkeypatch: pytest.MonkeyPatch) -> None:
    def time_out(self: client.Client, *what: object) -> None:
        raise ApiUnavailable("timed out")

    monkeypatch.setattr(control_plane, "connect_member", lambda *_: _stored())
    monkeypatch.setattr(client.Client, "readiness_problem", lambda *_: "etcd failed")
    monkeypatch.setattr(client.Client, "get", time_out)
    monkeypatch.setattr(client.Client, "list", time_out)
    assert list(control_plane.encryption(encrypted())) == []


@pytest.mark.parametrize(
    ("keys", "names"),
    [
        ((("a",), ("a",)), []),
        ((("a", "b"), ("b",)), []),
        ((("a",), ("b",)), ["ServiceAccountKeys-192.0.2.12:6443"]),
        ((("a",), None), []),
    ],
)
def test_an_api_server_with_a_different_service_account_key_is_reported(
    keys: tuple[tuple[str, ...] | None, ...], names: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def ask(self: client.Client, method: str, path: str, *, accept: str = "") -> Response:
        assert (method, path, accept) == ("GET", "/openid/v1/jwks", "application/jwk-set+json")
        found = keys["192.0.2.12" in self.server]
        return Response(200, json.dumps({"keys": [{"kid": kid} for kid in found or ()]}).encode())

    def ready(self: client.Client, *_: object) -> str | None:
        return "connection refused" if keys["192.0.2.12" in self.server] is None else None

    monkeypatch.setattr(client.Client, "_request", ask)
    monkeypatch.setattr(client.Client, client.Client.readiness_problem.__name__, ready)
    assert [finding.name for finding in control_plane.signing(encrypted())] == names
    assert list(control_plane.signing(dataclasses.replace(encrypted(), control_plane=False))) == []
