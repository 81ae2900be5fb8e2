"""The API servers' client certificate for dedicated etcd machines.

Control planes lack the key of etcd's CA, so their timer cannot renew it. It therefore lasts as long as that
CA. A renewal keeps the key, and an API server reads the file for each new connection, so nothing restarts.
"""

from __future__ import annotations

import datetime
from collections.abc import Mapping

from kubeboot.pki import build, inspect, pem, sealed

NAME = "apiserver-etcd-client"
_, FILE, _ = sealed.EXTERNAL_ETCD_FILES


def days(signer: build.KeyPair, at: datetime.datetime) -> int:
    """Return the lifetime with which a certificate expires together with its CA."""
    return (pem.certificates(signer.certificate)[0].not_valid_after_utc - at).days + 1


def renewed(files: Mapping[str, bytes], signer: build.KeyPair, at: datetime.datetime) -> dict[str, bytes]:
    """Return the successor of the certificate among the shared files, if it expires before its CA."""
    old = files.get(FILE, b"")
    if not inspect.is_issued_by(old, signer.certificate) or max(expiry(old), at) >= expiry(
        signer.certificate
    ):
        return {}
    return {FILE: build.renewed(old, signer, days=days(signer, at), at=at)}


def expiry(certificate: bytes) -> datetime.datetime:
    """Return the end of a readable certificate."""
    return pem.certificates(certificate)[0].not_valid_after_utc


def has_expired(certificate: bytes, at: datetime.datetime) -> bool:
    """Return whether the certificate is readable, and has expired."""
    return any(each.not_valid_after_utc <= at for each in pem.readable_certificates(certificate)[:1])


def is_equivalent(own: bytes, other: bytes) -> bool:
    """Return whether `own` has the key and the names of the other certificate, and the same end."""

    def content(data: bytes) -> list[object]:
        return [
            (each.public_key(), each.subject, each.issuer, each.not_valid_after_utc)
            for each in pem.readable_certificates(data)
        ]

    return bool(content(own)) and content(own) == content(other)
