"""Whether an API server can decrypt a stored Secret, checked with the encryption key itself."""

from __future__ import annotations

import base64

import nacl.secret
import pytest

from kubeboot.base import yaml_text
from kubeboot.components.credentials import shared_certs
from kubeboot.pki import stored_secret


def encrypted(configuration: bytes, name: str = "key1") -> bytes:
    """Return an encrypted value as API servers write it: a nonce followed by the secretbox ciphertext."""
    (section,) = yaml_text.load(configuration)["resources"]
    (key,) = section["providers"][0]["secretbox"]["keys"]
    box = nacl.secret.SecretBox(base64.b64decode(key["secret"]))
    return f"k8s:enc:secretbox:v1:{name}:".encode() + bytes(box.encrypt(b"k8s\0: a Secret"))


OURS, THEIRS = (shared_certs.new_encryption_config() for _ in range(2))
HASH = b"""
resources:
- resources: [secrets]
  providers:
  - identity: {}
  - aescbc: {keys: [{name: old, secret: c2VjcmV0}]}
  - kms: {name: vault, endpoint: "unix:///run/kms"}
"""


@pytest.mark.parametrize(
    ("configuration", "value", "readable"),
    [
        (OURS, encrypted(OURS), True),
        (OURS, encrypted(THEIRS), False),
        (OURS, encrypted(OURS, "key-7"), False),
        (HASH, b"k8s:enc:aescbc:v1:old:...", True),
        (HASH, b"k8s:enc:aescbc:v1:new:...", False),
        (HASH, b"k8s:enc:kms:v2:vault:...", True),
        (HASH, encrypted(OURS), False),
    ],
    ids=["ours", "theirs", "no such key", "aescbc", "aescbc, no such key", "kms", "no secretbox"],
)
def test_a_value_is_readable_only_with_its_key(configuration: bytes, value: bytes, readable: bool) -> None:
    assert stored_secret.can_decrypt(configuration, value) is readable
