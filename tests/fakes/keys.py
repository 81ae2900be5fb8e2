"""SSH keys in OpenSSH format, generated without a subprocess, and known_hosts lines."""

from __future__ import annotations

import base64
from pathlib import Path

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ed25519

_FORM = serialization.PrivateFormat.OpenSSH


def make(path: Path, passphrase: str = "") -> None:
    """Generate an Ed25519 key pair: the private key at `path`, and the public key in a .pub file."""
    key = ed25519.Ed25519PrivateKey.generate()
    lock = serialization.NoEncryption() if not passphrase else _locked(passphrase)
    path.unlink(missing_ok=True)
    path.touch(0o600)
    path.write_bytes(key.private_bytes(serialization.Encoding.PEM, _FORM, lock))
    public = key.public_key().public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    path.with_name(f"{path.name}.pub").write_bytes(public + f" {path.name}\n".encode())


def _locked(passphrase: str) -> serialization.KeySerializationEncryption:
    return _FORM.encryption_builder().kdf_rounds(1).build(passphrase.encode())


def line(name: str, key: str = "A", kind: str = "ssh-ed25519") -> str:
    """Return a known_hosts line. The letter `key` distinguishes keys of the same type."""
    blob = len(kind).to_bytes(4, "big") + kind.encode() + b"\0\0\0\40" + key.encode() * 32
    return f"{name} {kind} {base64.b64encode(blob).decode()}"
