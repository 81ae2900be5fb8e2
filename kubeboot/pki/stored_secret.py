"""Decryption of values in etcd with an API server's EncryptionConfiguration."""

from __future__ import annotations

import base64
from collections.abc import Iterator

import nacl.exceptions
import nacl.secret

from kubeboot import render


def can_decrypt(configuration: bytes, value: bytes) -> bool:
    """Return whether the configuration has the key for a value of the form `k8s:enc:PROVIDER:VERSION:KEY:…`.

    With secretbox, which kubeboot uses, decryption is attempted. For other providers, only the key's name is
    compared.
    """
    _, _, provider, _, name, _ = value.split(b":", 5)
    keys = [key for known, key in _keys(configuration, provider.decode()) if known == name.decode()]
    return decrypt(configuration, value) is not None if provider == b"secretbox" else bool(keys)


def decrypt(configuration: bytes, value: bytes) -> bytes | None:
    """Decrypt a stored value. Return None if its key is missing or its provider is not secretbox."""
    if not value.startswith(b"k8s:enc:"):
        return value
    *_, name, encrypted = value.split(b":", 5)
    keys = (key for known, key in _keys(configuration, "secretbox") if known == name.decode())
    return next((plain for key in keys if (plain := _open(key, encrypted)) is not None), None)


def _keys(configuration: bytes, provider: str) -> Iterator[tuple[str, str]]:
    """Yield the name and the secret of each key of a provider."""
    for section in (render.load(configuration) or {}).get("resources", ()):
        for entry in section["providers"]:
            settings = entry.get(provider) or {}
            for key in settings.get("keys", (settings,) if settings else ()):
                yield str(key.get("name")), str(key.get("secret"))


def _open(key: str, encrypted: bytes) -> bytes | None:
    try:
        return nacl.secret.SecretBox(base64.b64decode(key)).decrypt(encrypted)
    except (nacl.exceptions.CryptoError, ValueError):
        return None
