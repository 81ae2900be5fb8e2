"""`doctor` examines the local etcd member over real mutual TLS, and never another member in its place."""

from __future__ import annotations

from urllib.parse import urlsplit

import pytest

from kubeboot.kube.clients import http
from kubeboot.kube.etcd import etcd_client
from kubeboot.operations.doctor import control_plane
from kubeboot.operations.etcd import space
from tests.fakes import tls
from tests.fakes.healthy_cluster import found, host_of, well
from tests.fakes.tls import Reply, Request

CA = tls.authority("etcd-ca")


@pytest.mark.parametrize(
    ("failing_path", "findings"),
    [("", []), ("/v3/maintenance/status", ["error:Etcd"]), ("/v3/maintenance/alarm", ["error:Etcd"])],
)
def test_a_healthy_member_does_not_hide_a_failure_of_the_local_one(
    failing_path: str, findings: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    context, credentials = well(), etcd_client.issue_credentials(CA)
    host_of(context).write(f"{space.PKI}/ca.crt", credentials.authority)
    host_of(context).write(f"{space.PKI}/healthcheck-client.crt", credentials.certificate)
    host_of(context).write(f"{space.PKI}/healthcheck-client.key", credentials.key)

    def respond(request: Request) -> Reply:
        if request.path == failing_path:
            return tls.reply({"message": "unavailable"}, 503)
        return tls.reply({"leader": "2", "members": [{"ID": "2", "name": "cp-2", "clientURLs": [other.url]}]})

    with (
        tls.serving(lambda _: tls.reply({"leader": "2"}), "localhost", signer=CA) as other,
        tls.serving(respond, "localhost", signer=CA, clients=CA.certificate) as local,
    ):
        monkeypatch.setattr(control_plane, "CLIENT_PORT", urlsplit(local.url).port)
        monkeypatch.setattr(context.host, "dial", http.dial_directly)
        assert found(context, (control_plane.etcd,)) == findings
        assert local.requests and not other.requests
