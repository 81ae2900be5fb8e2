"""Obtains a user's client certificate from the cluster's signer, or signs it with an offline CA key."""

from __future__ import annotations

import datetime
from pathlib import Path

from kubeboot.base import clocks, errors, unknown, user_files, waiting
from kubeboot.components.kubelet import certificate as requests
from kubeboot.kube.clients.client import Client
from kubeboot.pki import build, inspect, pem
from kubeboot.pki.profiles import Profile

SHORTEST = datetime.timedelta(minutes=10)
"""The API rejects requests for a shorter lifetime."""
_SIGNER = "kubernetes.io/kube-apiserver-client"
_TIMEOUT = 30.0
"""Seconds, which are enough for another controller manager to become the leader."""
_MAX_KEY = 1 << 16


def by_cluster(api: Client, user: str, key: pem.PrivateKey, ttl: datetime.timedelta) -> bytes:
    """Create and approve a CertificateSigningRequest, and return its certificate."""
    request = requests.client_request(user, _SIGNER, Profile(user), key, int(ttl.total_seconds()))
    approved = {"type": "Approved", "status": "True", "reason": "KubebootAccessIssue"}
    api.create(request)
    try:
        api.patch_merge(*requests.API, user, {"status": {"conditions": [approved]}}, subresource="approval")
        signed = waiting.poll(lambda: _read_certificate(api, user), "the certificate", _TIMEOUT)
    finally:
        unknown.attempt(lambda: api.delete(*requests.API, user))  # The controller manager also deletes it.
    if not isinstance(signed, waiting.Expired):
        return signed
    raise signed.error or errors.TimedOut(
        f"the cluster did not sign the certificate within {signed.waited:.0f}s, so no access was granted",
        symptoms=(errors.Symptom("controllers"),),
        hint="check kube-controller-manager with `kubeboot doctor`; if you keep ca.key outside the cluster, "
        "pass its directory with --ca-keys DIR",
        reason="KB_CSR",
    )


def _read_certificate(api: Client, name: str) -> bytes | waiting.NotYet:
    request = api.get(*requests.API, name) or {}
    if reason := requests.refusal_reason(request):
        raise errors.KubebootError(
            f"the cluster refused to sign the certificate, so no access was granted: {reason}",
            hint=f"check the signer {_SIGNER}, or sign with the CA's key by passing --ca-keys DIR",
            reason="KB_CSR_REFUSED",
        )
    return requests.issued_certificate(request) or waiting.NotYet("it is not signed yet")


def read_signer(directory: str, authorities: bytes) -> build.KeyPair:
    """Return the cluster's CA with the key in this directory."""
    path = Path(directory, "ca.key")
    try:
        key = user_files.read_text(path, _MAX_KEY).encode()
    except OSError as error:
        problem = f"cannot be read: {error.strerror}"
    else:
        for authority in pem.certificates(authorities):
            if inspect.matches_key(authority, key):
                return build.KeyPair(pem.encode_certificate(authority), key)
        problem = "is not the unencrypted key of this cluster's CA"
    hint = "pass the directory with the current ca.key, or omit --ca-keys to let the cluster sign"
    raise errors.ConfigInvalid(f"{path} {problem}", hint=hint, reason="KB_PKI")


def with_key(signer: build.KeyPair, user: str, key: pem.PrivateKey, ttl: datetime.timedelta) -> bytes:
    """Sign the certificate on this computer."""
    days = ttl / datetime.timedelta(days=1)
    return build.certificate(Profile(user), key.public_key(), signer, days=days, at=clocks.utc_now())
