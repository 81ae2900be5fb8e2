"""Reads and writes PEM. As in client-go, blocks of other types are skipped."""

from __future__ import annotations

import functools
import re
import warnings
from typing import TypeVar

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from kubeboot.base import errors
from kubeboot.pki import rsa_numbers

PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
PublicKey = ec.EllipticCurvePublicKey | rsa.RSAPublicKey

# CAs from Cluster API, and from kubeadm until 2023, have the serial number 0. Kubernetes accepts it.
warnings.filterwarnings("ignore", "Parsed a (negative )?serial number")

_BLOCK = re.compile(
    rb"-----BEGIN ([A-Z0-9 ]+)-----\r?\n(?:(?!-----BEGIN ).)*?-----END \1-----\r?\n?", re.DOTALL
)
"""As in Go, a block without an end is skipped. Otherwise many such blocks would take quadratic time."""
_UNREADABLE = (TypeError, KeyError, x509.InvalidVersion, UnsupportedAlgorithm)
"""What cryptography raises besides ValueError."""
E = TypeVar("E", bound=x509.ExtensionType)


def blocks(data: bytes, kind: str) -> tuple[bytes, ...]:
    """Return all blocks whose label ends in `kind`, unchanged."""
    return tuple(m[0] for m in _BLOCK.finditer(data) if m[1].endswith(kind.encode()))


def certificates(data: bytes) -> tuple[x509.Certificate, ...]:
    """Return all certificates in order. Raise ValueError if one is unreadable or there are none."""
    try:
        parsed = tuple(x509.load_pem_x509_certificate(block) for block in blocks(data, "CERTIFICATE"))
        for each in parsed:  # cryptography parses these only when they are used
            _ = each.subject, each.issuer, each.not_valid_before_utc, each.not_valid_after_utc
    except _UNREADABLE as error:
        raise ValueError(str(error)) from None
    if not parsed:
        raise ValueError("no certificate")
    return parsed


def readable_certificates(data: bytes | None) -> tuple[x509.Certificate, ...]:
    """Return all certificates, or none at all if the file is missing or one of them is unreadable."""
    try:
        return certificates(data or b"")
    except ValueError:
        return ()


def share_certificate(own: bytes, other: bytes) -> bool | None:
    """Compare two CA files, which have two certificates during a rotation. None means one is unreadable."""
    first, second = readable_certificates(own), readable_certificates(other)
    return not set(first).isdisjoint(second) if first and second else None


class InvalidExtension(errors.KubebootError, ValueError):
    """A certificate has an extension that cannot be parsed."""

    reason = "KB_PKI"
    problem = "has an invalid extension, such as an empty list of alternative names"


def extensions(certificate: x509.Certificate) -> x509.Extensions:
    """Raise InvalidExtension: cryptography parses them only now, and is stricter than Kubernetes."""
    try:
        return certificate.extensions
    except (ValueError, *_UNREADABLE, x509.DuplicateExtension, x509.UnsupportedGeneralNameType):
        raise InvalidExtension(
            f"the certificate {certificate.subject.rfc4514_string()} {InvalidExtension.problem}",
            hint="issue it again without that extension, which `openssl x509 -noout -text -in FILE` shows",
        ) from None


def extension(certificate: x509.Certificate, kind: type[E]) -> E | None:
    """Return the value of the certificate's extension of this kind, if it has one."""
    return next((each.value for each in extensions(certificate) if isinstance(each.value, kind)), None)


@functools.lru_cache(maxsize=32)
def private_key(data: bytes) -> PrivateKey:
    """Return the first RSA or ECDSA private key. Raise ValueError if there is none."""
    for block in blocks(data, "PRIVATE KEY"):
        try:
            key = serialization.load_pem_private_key(block, None, unsafe_skip_rsa_key_validation=True)
        except TypeError:
            raise ValueError("the private key is encrypted") from None
        except UnsupportedAlgorithm:
            continue
        if isinstance(key, rsa.RSAPrivateKey):
            rsa_numbers.require_consistent(key)
        if isinstance(key, PrivateKey):
            return key
    raise ValueError("no RSA or ECDSA private key")


def public_keys(data: bytes) -> tuple[PublicKey, ...]:
    """Return all RSA and ECDSA public keys."""
    keys = [serialization.load_pem_public_key(block) for block in blocks(data, "PUBLIC KEY")]
    return tuple(key for key in keys if isinstance(key, PublicKey))


def has_public_key(data: bytes, key: PrivateKey) -> bool:
    """Return whether `data` includes the public key of a private key."""
    try:
        return spki(key.public_key()) in map(spki, public_keys(data))
    except ValueError:
        return False


def encode_certificate(certificate: x509.Certificate) -> bytes:
    """Encode a certificate as a CERTIFICATE block."""
    return certificate.public_bytes(serialization.Encoding.PEM)


def encode_key(key: PrivateKey) -> bytes:
    """Encode a key as an EC PRIVATE KEY or RSA PRIVATE KEY block, as kubeadm does."""
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )


def encode_public_key(key: PublicKey) -> bytes:
    """Encode a key as a PUBLIC KEY block (PKIX), as in sa.pub."""
    return key.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)


def spki(key: PublicKey) -> bytes:
    """Return the SubjectPublicKeyInfo in DER, which identifies a key. A CA pin is its digest."""
    return key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
