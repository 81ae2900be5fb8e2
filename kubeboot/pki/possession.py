"""Decides whether a machine's files have a private key. Certificates are public, so they prove nothing."""

from __future__ import annotations

import os
from collections.abc import Iterable

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa

from kubeboot.pki import inspect, pem


def has_key(key: bytes, public_keys: Iterable[object]) -> bool:
    """Return whether the key signs for one of these. A forged file can contain any public half."""
    challenge, digest = os.urandom(32), hashes.SHA256()
    for public in public_keys:
        try:
            private = pem.private_key(key)
            if isinstance(private, rsa.RSAPrivateKey) and isinstance(public, rsa.RSAPublicKey):
                scheme = padding.PKCS1v15()
                public.verify(private.sign(challenge, scheme, digest), challenge, scheme, digest)
                return True
            if isinstance(private, ec.EllipticCurvePrivateKey) and isinstance(
                public, ec.EllipticCurvePublicKey
            ):
                public.verify(private.sign(challenge, ec.ECDSA(digest)), challenge, ec.ECDSA(digest))
                return True
        except (InvalidSignature, UnsupportedAlgorithm, ValueError):
            continue
    return False


def has_authority_key(key: bytes, authorities: bytes) -> bool:
    """Return whether this is the key of one of the CAs."""
    return has_key(key, (each.public_key() for each in pem.readable_certificates(authorities)))


def owned_certificate(chain: bytes, key: bytes, authorities: bytes) -> x509.Certificate | None:
    """Return the chain's first certificate if one of the CAs has issued it for this key, however long ago."""
    for leaf in pem.readable_certificates(chain)[:1]:
        is_issued = any(inspect.is_signed_by(leaf, each) for each in pem.readable_certificates(authorities))
        if is_issued and has_key(key, (leaf.public_key(),)):
            return leaf
    return None
