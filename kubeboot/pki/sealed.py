"""Encryption of Secret kubeadm-certs: a nonce, followed by AES-256-GCM with the certificate key."""

from __future__ import annotations

import re
import secrets
from collections.abc import Mapping
from types import MappingProxyType

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from kubeboot.base import errors

NONCE_SIZE = 12
_KEY = re.compile(r"[0-9a-f]{64}")

FILES: Mapping[str, str] = MappingProxyType(
    {
        file.replace("/", "-"): file
        for file in (
            "ca.crt", "ca.key", "front-proxy-ca.crt", "front-proxy-ca.key",
            "etcd/ca.crt", "etcd/ca.key", "sa.pub", "sa.key",
        )
    }
)  # fmt: skip
"""Key in the Secret → file in /etc/kubernetes/pki."""

EXTERNAL_ETCD_FILES = ("external-etcd-ca.crt", "external-etcd.crt", "external-etcd.key")
"""The keys in the Secret for an external etcd, which replace those of the etcd CA."""

ENCRYPTION_CONFIG = "encryption.yaml"
"""The EncryptionConfiguration, which kubeboot adds; kubeadm join ignores it."""


def shared_files(external_etcd: bool) -> tuple[str, ...]:
    """Return the files that control planes share. An external etcd's files are named by Secret key."""
    files = (file for file in FILES.values() if not (external_etcd and file.startswith("etcd/")))
    return (*files, *(EXTERNAL_ETCD_FILES if external_etcd else ()))


def new_key() -> str:
    """Create a certificate key: 32 random bytes in hex."""
    return secrets.token_hex(32)


def parse_key(text: str) -> str:
    """Validate a certificate key and convert it to lower case. The error does not contain the key."""
    normalized = text.strip().lower()
    if not _KEY.fullmatch(normalized):
        raise errors.UsageProblem(
            f"a certificate key must be 64 hexadecimal digits; this one has {len(normalized)} characters",
            hint="run `kubeboot certs upload` on a control plane to get a certificate key",
            reason="KB_CERTIFICATE_KEY",
        )
    return normalized


def seal(data: bytes, key: str) -> bytes:
    """Encrypt data as kubeadm does, and return the nonce followed by the ciphertext."""
    nonce = secrets.token_bytes(NONCE_SIZE)
    return nonce + AESGCM(bytes.fromhex(parse_key(key))).encrypt(nonce, data, None)


def unseal(data: bytes, key: str) -> bytes:
    """Decrypt data. Raise KubebootError if the key is wrong or the data was modified."""
    cipher = AESGCM(bytes.fromhex(parse_key(key)))
    try:
        return cipher.decrypt(data[:NONCE_SIZE], data[NONCE_SIZE:], None)
    except (InvalidTag, ValueError):
        raise errors.KubebootError(
            "the control plane's certificates cannot be decrypted with this certificate key",
            hint="run `kubeboot certs upload` again: each upload has a new key, which is valid for two hours",
            reason="KB_CERTIFICATE_KEY",
        ) from None
