"""Decryption of values in etcd with an API server's EncryptionConfiguration."""

from __future__ import annotations

import base64
import contextlib
import functools
from collections.abc import Iterator, Mapping

import nacl.exceptions
import nacl.secret
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import padding
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from kubeboot.base import yaml_text

_BLOCK, _GCM_NONCE = 16, 12
_ENCODINGS = (b"k8s\0", b'{"', b"\xd9\xd9\xf7")
"""How an object begins in protobuf, JSON and CBOR. aescbc has no other sign that the key is right."""


def is_configuration(data: bytes) -> bool:
    """Return whether an API server can load this EncryptionConfiguration."""
    try:
        sections = [each["providers"] for each in yaml_text.load_untrusted(data)["resources"]]
        providers = [item for section in sections for entry in section for item in entry.items()]
        keys = [key for name, each in providers if name.encode() in _PROVIDERS for key in each["keys"]]
        sizes = {len(base64.b64decode(key["secret"], validate=True)) for key in keys if key["name"]}
    except (ValueError, LookupError, TypeError, AttributeError):
        return False
    return bool(providers) and all(each is not None for _, each in providers) and sizes <= {16, 24, 32}


def undecryptable(configuration: bytes, values: Mapping[str, bytes]) -> tuple[str, ...]:
    """Return the etcd keys of the encrypted values for which the configuration has no key."""
    return tuple(key for key, value in values.items() if not can_decrypt(configuration, value, key))


def can_decrypt(configuration: bytes, value: bytes, etcd_key: str = "") -> bool:
    """Return whether the configuration has the key for a value of the form `k8s:enc:PROVIDER:VERSION:KEY:…`.

    Only the key's name is compared for kms, and for the AES providers if `etcd_key` is unknown.
    """
    _, _, provider, _, name, _ = value.split(b":", 5)
    if provider == b"secretbox" or (etcd_key and provider in _PROVIDERS):
        return decrypt(configuration, value, etcd_key) is not None
    return any(known == name.decode() for known, _ in _keys(configuration, provider.decode()))


def decrypt(configuration: bytes, value: bytes, etcd_key: str = "") -> bytes | None:
    """Decrypt the value of an etcd key. Return None if its key is missing, or is held by a KMS."""
    if not value.startswith(b"k8s:enc:"):
        return value
    _, _, provider, _, name, encrypted = value.split(b":", 5)
    for known, secret in _keys(configuration, provider.decode()):
        if known == name.decode() and provider in _PROVIDERS:
            with contextlib.suppress(nacl.exceptions.CryptoError, InvalidTag, ValueError):
                return _PROVIDERS[provider](base64.b64decode(secret), encrypted, etcd_key)
    return None


@functools.lru_cache(maxsize=16)
def _keys(configuration: bytes, provider: str) -> tuple[tuple[str, str], ...]:
    return tuple(_parse_keys(configuration, provider))


def _parse_keys(configuration: bytes, provider: str) -> Iterator[tuple[str, str]]:
    """Yield the name and the secret of each key of a provider. A damaged configuration has none."""
    with contextlib.suppress(ValueError, LookupError, TypeError, AttributeError):
        for section in yaml_text.load_untrusted(configuration)["resources"]:
            for entry in section["providers"]:
                settings = entry.get(provider) or {}
                for key in settings.get("keys", (settings,) if settings else ()):
                    yield str(key.get("name")), str(key.get("secret"))


def _secretbox(key: bytes, encrypted: bytes, etcd_key: str) -> bytes:
    return nacl.secret.SecretBox(key).decrypt(encrypted)


def _aesgcm(key: bytes, encrypted: bytes, etcd_key: str) -> bytes:
    return AESGCM(key).decrypt(encrypted[:_GCM_NONCE], encrypted[_GCM_NONCE:], etcd_key.encode())


def _aescbc(key: bytes, encrypted: bytes, etcd_key: str) -> bytes:
    cipher = Cipher(algorithms.AES(key), modes.CBC(encrypted[:_BLOCK])).decryptor()
    unpadder = padding.PKCS7(8 * _BLOCK).unpadder()
    plain = unpadder.update(cipher.update(encrypted[_BLOCK:]) + cipher.finalize()) + unpadder.finalize()
    if not plain.startswith(_ENCODINGS):
        raise ValueError("the key is wrong")
    return plain


_PROVIDERS = {b"secretbox": _secretbox, b"aesgcm": _aesgcm, b"aescbc": _aescbc}
