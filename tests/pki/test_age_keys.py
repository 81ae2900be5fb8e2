"""Every recipient that a backup accepts has a private key that opens it again."""

from __future__ import annotations

import io

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from kubeboot.pki import age


@pytest.mark.parametrize("form", [PrivateFormat.TraditionalOpenSSL, PrivateFormat.PKCS8], ids=str)
def test_an_rsa_key_in_pem_format_decrypts(form: PrivateFormat) -> None:
    key, encrypted = rsa.generate_private_key(65537, 2048), io.BytesIO()
    recipient = key.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
    age.encrypt([b"data"], encrypted, [recipient])
    for protection in (NoEncryption(), serialization.BestAvailableEncryption(b"secret")):
        text = key.private_bytes(Encoding.PEM, form, protection).decode().replace("\n", "\r\n")
        identities, plain = age.parse_identities(text, lambda: "secret"), io.BytesIO()
        age.decrypt(io.BytesIO(encrypted.getvalue()), plain, identities, str)
        assert plain.getvalue() == b"data"
    with pytest.raises(age.WrongKey, match="passphrase is wrong"):
        age.parse_identities(text, lambda: "other")


def test_a_pem_key_of_another_algorithm_is_refused() -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    with pytest.raises(age.WrongKey, match="Ed25519 or RSA"):
        age.parse_identities(
            key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode(), str
        )


@pytest.mark.parametrize(
    ("public", "private"),
    [("age1pq1qq", "AGE-SECRET-KEY-PQ-1QQ"), ("age1yubikey1qq", "AGE-PLUGIN-YUBIKEY-1QQ")],
)
def test_unsupported_kinds_of_age_keys_are_named(public: str, private: str) -> None:
    assert "post-quantum or plugin" in str(age.check_recipient(public))
    with pytest.raises(age.WrongKey, match="post-quantum or plugin"):
        age.parse_identities(private, str)
