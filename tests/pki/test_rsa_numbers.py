"""A damaged RSA key is refused, as OpenSSL's slower check would refuse it."""

from __future__ import annotations

import random
import ssl

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from kubeboot.pki import pem

KEY = rsa.generate_private_key(65537, 1024)  # noqa: S505 - OpenSSL checks a short one quickly


def test_every_flipped_bit_has_the_same_verdict_as_with_openssl() -> None:
    der = KEY.private_bytes(
        serialization.Encoding.DER,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )
    chance = random.Random(1)  # noqa: S311 - test data
    for flipped in (0, *(1 << chance.randrange(8 * len(der)) for _ in range(100))):
        damaged = (int.from_bytes(der) ^ flipped).to_bytes(len(der))
        text = ssl.DER_cert_to_PEM_cert(damaged).replace("CERTIFICATE", "RSA PRIVATE KEY").encode()
        verdicts = []
        for load in (pem.private_key, lambda data: serialization.load_pem_private_key(data, None)):
            try:
                verdicts.append(bool(load(text)))
            except ValueError:
                verdicts.append(False)
        assert verdicts == [not flipped] * 2
