"""Only a working private key proves anything."""

from __future__ import annotations

import base64

import pytest
from cryptography.hazmat.primitives import serialization

from kubeboot.base import clocks
from kubeboot.pki import build, pem, possession, profiles


def authority(algorithm: str = "ECDSA-P256") -> build.KeyPair:
    key = build.new_key(algorithm)
    return build.KeyPair(build.authority("ca", key, days=1, at=clocks.utc_now()), pem.encode_key(key))


@pytest.mark.parametrize("algorithm", ["ECDSA-P256", "RSA-2048"])
def test_only_the_key_of_one_of_the_authorities_counts(algorithm: str) -> None:
    own, second, other = authority(algorithm), authority(), authority(algorithm)
    trusted = second.certificate + own.certificate
    assert possession.has_authority_key(own.key, trusted)
    for forged in (other.key, own.certificate, b"", own.key[:-60], own.key.replace(b"\n", b"\nA", 1)):
        assert not possession.has_authority_key(forged, trusted)


def test_a_key_file_with_the_right_public_half_does_not_count() -> None:
    own, forger = authority(), build.new_key()
    point = (serialization.Encoding.X962, serialization.PublicFormat.UncompressedPoint)
    header, *lines, footer = pem.encode_key(forger).splitlines()
    public = pem.private_key(own.key).public_key().public_bytes(*point)
    forged = base64.b64decode(b"".join(lines)).replace(forger.public_key().public_bytes(*point), public)
    assert public in forged
    assert not possession.has_authority_key(
        b"%s\n%s%s\n" % (header, base64.encodebytes(forged), footer), own.certificate
    )


def test_a_certificate_needs_its_key_and_its_issuer() -> None:
    own, key = authority(), build.new_key()
    leaf = build.certificate(
        profiles.kubelet_profile("w-1"), key.public_key(), own, days=1, at=clocks.utc_now()
    )
    assert possession.owned_certificate(leaf, pem.encode_key(key), own.certificate)
    assert not possession.owned_certificate(leaf, pem.encode_key(build.new_key()), own.certificate)
    assert not possession.owned_certificate(leaf, pem.encode_key(key), authority().certificate)
