"""Other software mounts a component's kubeconfig alone, so that file must still work after a rotation."""

from __future__ import annotations

import base64

import pytest
import yaml
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from tests.fakes.datacentre.centre import DataCentre

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def test_kubeconfigs_embed_credentials_from_the_new_ca() -> None:
    centre = DataCentre()
    for command in ("up", "certs rotate-ca ca"):
        centre.run(f"{command} --config {centre.config('cp-1')}").require_success()
    authority = centre["cp-1"].read("/etc/kubernetes/pki/ca.crt") or b""
    for name in ("controller-manager", "scheduler"):
        config = yaml.safe_load(centre["cp-1"].read(f"/etc/kubernetes/{name}.conf") or b"")
        cluster, user = config["clusters"][0]["cluster"], config["users"][0]["user"]
        assert base64.b64decode(cluster["certificate-authority-data"]) == authority
        certificate = x509.load_pem_x509_certificate(base64.b64decode(user["client-certificate-data"]))
        certificate.verify_directly_issued_by(x509.load_pem_x509_certificate(authority))
        assert certificate.subject.rfc4514_string() == f"CN=system:kube-{name}"
        key = load_pem_private_key(base64.b64decode(user["client-key-data"]), None)
        assert key.public_key() == certificate.public_key()
