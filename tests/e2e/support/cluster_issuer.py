"""What a real API server admits for cert-manager's issuer `cluster`."""

from __future__ import annotations

import base64
import json
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.e2e.support import addons
from tests.e2e.support.harness import Machine, eventually
from tests.e2e.support.kube import KUBECTL
from tests.fakes.certificates import ADMITTED, ISSUER, LISTED, REFUSED, certificate


def is_admitted(cp: Machine, obj: dict[str, Any]) -> bool:
    """Return False if the policy refuses the object. Any other refusal fails the test."""
    create = (*KUBECTL, "create", "--dry-run=server", "-f", "-")
    done = cp.run(*create, stdin=json.dumps(obj).encode(), check=False)
    assert done.code == 0 or "denied request: the issuer `cluster`" in done.err, done.err
    return done.code == 0


def request(name: str) -> dict[str, Any]:
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    builder = x509.CertificateSigningRequestBuilder().subject_name(subject)
    signed = builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    text = base64.b64encode(signed.public_bytes(serialization.Encoding.PEM)).decode()
    return certificate() | {"kind": "CertificateRequest", "spec": {"issuerRef": ISSUER, "request": text}}


def check_limits(cp: Machine, host: str) -> None:
    """Check the policy with a longer list, and then list only `host` again."""
    addons.enable(cp, "cert-manager", "--set", f"names={json.dumps([host, *LISTED])}")
    eventually("the new list", 30, lambda: is_admitted(cp, certificate(**ADMITTED[0])))
    assert [spec for spec in ADMITTED if not is_admitted(cp, certificate(**spec))] == []
    assert [spec for spec in REFUSED if is_admitted(cp, certificate(**spec))] == []
    assert not is_admitted(cp, request(host))
    addons.enable(cp, "cert-manager", "--set", f"names={host}")
