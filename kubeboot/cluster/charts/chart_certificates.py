"""Finds certificates and private keys in the values that a chart generates."""

from __future__ import annotations

import base64
import contextlib
from collections.abc import Iterable, Iterator

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization

from kubeboot.cluster.charts.generated_text import PEM
from kubeboot.pki import pem


def _decode(block: str) -> bytes:
    if not block.startswith("-"):
        return base64.b64decode(block)
    return "\n".join(map(str.strip, block.replace("\\n", "\n").splitlines())).encode()


def find(text: str) -> Iterator[x509.Certificate]:
    """Yield the certificates in a text."""
    for block in PEM.findall(text):
        with contextlib.suppress(ValueError):
            yield from x509.load_pem_x509_certificates(_decode(block))


def names(text: str) -> list[object]:
    """Return the subjects and alternative names of the certificates in a text."""
    return [(each.subject, _alternative_names(each)) for each in find(text)]


def _alternative_names(certificate: x509.Certificate) -> x509.SubjectAlternativeName | None:
    try:
        return pem.extension(certificate, x509.SubjectAlternativeName)
    except pem.InvalidExtension:
        return None


def is_separate_key(block: str, certificates: Iterable[x509.Certificate]) -> bool:
    """Return whether this is a private key that belongs to none of the certificates, like a signing key."""
    try:
        key = serialization.load_pem_private_key(_decode(block), None, unsafe_skip_rsa_key_validation=True)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        return False
    return all(key.public_key() != certificate.public_key() for certificate in certificates)
