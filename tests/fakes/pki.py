"""CAs and certificates for tests, issued at a fixed time."""

from __future__ import annotations

import datetime

from kubeboot.pki import build, pem
from kubeboot.pki.profiles import Profile

AT = datetime.datetime(2026, 6, 1, 12, 0, tzinfo=datetime.UTC)


def authority(
    name: str = "kubernetes", algorithm: str = "ECDSA-P256", at: datetime.datetime = AT
) -> build.KeyPair:
    key = build.new_key(algorithm)
    return build.KeyPair(build.authority(name, key, days=3650, at=at), pem.encode_key(key))


def leaf(
    profile: Profile,
    signer: build.KeyPair,
    at: datetime.datetime = AT,
    days: int = 365,
    algorithm: str = "ECDSA-P256",
) -> build.KeyPair:
    key = build.new_key(algorithm)
    made = build.certificate(profile, key.public_key(), signer, days=days, at=at)
    return build.KeyPair(made, pem.encode_key(key))
