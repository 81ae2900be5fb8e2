"""SSH authentication. Keys are offered in ssh's order: configured agent keys, other agent keys, files."""

from __future__ import annotations

import base64
import contextlib
import copy
import dataclasses
import functools
import os
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import paramiko
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from paramiko.agent import AgentSSH
from paramiko.pkey import PublicBlob

from kubeboot.host.ssh.client_config import Settings
from kubeboot.pki import rsa_numbers

CERTIFICATE = "-cert.pub"
_DEFAULTS = tuple(f"~/.ssh/id_{kind}" for kind in ("ed25519", "ecdsa", "rsa"))
_YES = ("yes", "true")
_PEM_HEADER = b"-----BEGIN "
_MAX_ATTEMPTS = 5
"""sshd closes the connection after one more (MaxAuthTries)."""
_MAGIC = b"openssh-key-v1\0"
_SECOND_FACTORS = {"keyboard-interactive", "password"}
"""What a server may require besides a key."""
_TOO_MANY_KEYS = "too many keys were offered: select the right one with IdentityFile, and set IdentitiesOnly"
_READ_LOCK = threading.Lock()
"""Held while a key is read, so that other threads find it in the cache."""


class Refused(paramiko.AuthenticationException):
    """The server accepted no key and no password.

    `locked` is the first encrypted key file, and `token` a key in hardware.
    """

    def __init__(self, message: str, locked: str | None, token: str | None) -> None:
        super().__init__(message)
        self.locked, self.token = locked, token


class Agent(AgentSSH):
    """The ssh-agent at a socket; without keys if it does not run."""

    def __init__(self, path: str) -> None:
        super().__init__()
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        with contextlib.suppress(OSError, paramiko.SSHException):
            self._socket.connect(path)
            self._connect(self._socket)  # type: ignore[attr-defined]

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()


@dataclasses.dataclass(frozen=True)
class Identities:
    """Authenticates a transport; paramiko calls it as its strategy. `password` is the machine's own."""

    settings: Settings
    passphrase: str | None = dataclasses.field(default=None, repr=False)
    password: str | None = dataclasses.field(default=None, repr=False)

    def authenticate(self, transport: paramiko.Transport) -> None:
        """Try keys, then the password, until the server accepts one; raises Refused if it accepts none."""
        last_error = "there is no key and no password to offer"
        user, required, locked = self.settings.user, set[str](), list[str]()
        with contextlib.closing(self._agent()) as agent:
            for attempt, key in enumerate(self._keys(agent, locked)):
                try:
                    required = set(transport.auth_publickey(user, key))
                    if not required & _SECOND_FACTORS:
                        return
                    break
                except paramiko.BadAuthenticationType as err:
                    last_error = str(err)
                    break
                except paramiko.SSHException as err:
                    if not transport.is_active() and attempt >= _MAX_ATTEMPTS:
                        raise Refused(_TOO_MANY_KEYS, None, None) from err
                    if not transport.is_active():
                        raise
                    last_error = str(err)
        try:
            if self.password is not None:
                transport.auth_password(user, self.password)
                return
            if required:
                transport.auth_interactive_dumb(user)
                return
        except paramiko.SSHException as err:
            if not transport.is_active():
                raise
            last_error = str(err)
        raise Refused(last_error, locked[0] if locked else None, self._token())

    def _agent(self) -> Agent:
        path = self.settings.values.get("identityagent", ("SSH_AUTH_SOCK",))[0]
        if path.startswith("$"):
            path = os.environ.get(path.strip("${}"), "")
        return Agent(os.environ.get(path, "") if path == "SSH_AUTH_SOCK" else self.settings.expand(path))

    def _keys(self, agent: Agent, locked: list[str]) -> Iterator[paramiko.PKey]:
        """Return each key once. Adds encrypted files to `locked` if the agent does not have their keys."""
        files = self._existing_files()
        agent_keys = list(agent.get_keys())
        public_keys = {file: _read_public_key(file) for file in files}
        certificates = [
            blob
            for name in (
                *self.settings.get_all("certificatefile"),
                *(f"{file}{CERTIFICATE}" for file in files),
            )
            if (blob := _read_public_blob(Path(name)))
        ]
        configured = [
            key
            for public_key in public_keys.values()
            for key in agent_keys
            if public_key and _is_same_key(public_key, key.blob)
        ]
        identities_only = self.settings.get("identitiesonly") in _YES
        for key in dict.fromkeys((*configured, *(() if identities_only else agent_keys))):
            yield from _with_certificates(key, key.blob, certificates)
        for file, public_key in public_keys.items():
            if not any(public_key and _is_same_key(public_key, key.blob) for key in configured) and (
                private_key := self._read(file, locked)
            ):
                yield from _with_certificates(copy.copy(private_key), private_key.asbytes(), certificates)

    def _existing_files(self) -> list[Path]:
        """Return the configured files, and the default ones unless IdentitiesOnly is set."""
        configured = self.settings.get_all("identityfile")
        defaults = () if self.settings.get("identitiesonly") in _YES else _DEFAULTS
        names = dict.fromkeys((*configured, *map(self.settings.expand, defaults)))
        return [Path(name) for name in names if os.path.isfile(name)]  # noqa: PTH113 - never raises

    def _read(self, file: Path, locked: list[str]) -> paramiko.PKey | None:
        """Return None if the file has no private key, or needs a passphrase."""
        if not _read_bytes(file).startswith(_PEM_HEADER):
            return None
        try:
            with _READ_LOCK:
                return _read_private_key(file, file.stat().st_mtime_ns, self.passphrase)
        except _Locked:
            locked.append(str(file))
        except (paramiko.SSHException, ValueError, OSError, UnsupportedAlgorithm):
            pass  # on a security key, or of an unsupported type
        return None

    def _token(self) -> str | None:
        """Return a key that only an agent can use: on a security key or in a PKCS#11 module."""
        files = self._existing_files()
        keys = (str(file) for file in files if (_read_public_key(file) or b"")[4:7] == b"sk-")
        return self.settings.get("pkcs11provider") or next(keys, None)


def _with_certificates(
    key: paramiko.PKey, public_key: bytes, certificates: list[PublicBlob]
) -> Iterator[paramiko.PKey]:
    """Return the key with each of its certificates, then without one."""
    for blob in (blob for blob in certificates if _is_same_key(public_key, blob.key_blob)):
        key.public_blob = blob
        yield key
    key.public_blob = None
    yield key


def _is_same_key(key: bytes, other: bytes) -> bool:
    """Return whether it is the same key, or a certificate for it, which contains the key's numbers."""
    type_length = int.from_bytes(key[:4], "big")
    return key == other or key[4 + type_length :] in other


@functools.lru_cache(maxsize=64)
def _read_private_key(file: Path, mtime: int, passphrase: str | None) -> paramiko.PKey:
    """Cached for all machines, because decrypting a key is slow. `mtime` changes with the file."""
    try:
        return _read_rsa_key(file.read_bytes()) or paramiko.PKey.from_path(file, None)
    except (paramiko.PasswordRequiredException, TypeError):  # it is encrypted
        try:
            return paramiko.PKey.from_path(file, (passphrase or "").encode())  # type: ignore[arg-type]
        except (paramiko.SSHException, ValueError, TypeError):
            raise _Locked from None


def _read_rsa_key(data: bytes) -> paramiko.RSAKey | None:
    """Return None for another kind of key. paramiko would test the primes twice, which ssh never does."""
    is_openssh = data.startswith(_PEM_HEADER + b"OPENSSH")
    load = serialization.load_ssh_private_key if is_openssh else serialization.load_pem_private_key
    key = load(data, None, unsafe_skip_rsa_key_validation=True)
    if not isinstance(key, rsa.RSAPrivateKey):
        return None
    rsa_numbers.require_consistent(key)
    return paramiko.RSAKey(key=key)


class _Locked(Exception):
    """A key needs a passphrase, or another one."""


def _read_bytes(file: Path) -> bytes:
    """Empty if this user may not read the file, which ssh ignores as well."""
    try:
        return file.read_bytes()
    except PermissionError:
        return b""


def _read_public_key(file: Path) -> bytes | None:
    """A public key: from the file itself, the one beside it, or the unencrypted part of a private key."""
    data = _read_bytes(file)
    blob = _read_public_blob(Path(f"{file}.pub") if data.startswith(_PEM_HEADER) else file)
    if blob is not None:
        return bytes(blob.key_blob)
    return _public_part(data)


def _read_public_blob(file: Path) -> PublicBlob | None:
    try:
        return PublicBlob.from_file(str(file))
    except (OSError, ValueError, IndexError):
        return None


def _public_part(data: bytes) -> bytes | None:
    """OpenSSH's format has the public key before the encrypted part."""
    try:
        decoded = base64.b64decode(b"".join(data.strip().splitlines()[1:-1]), validate=True)
    except ValueError:
        return None
    if not decoded.startswith(_MAGIC):
        return None
    message = paramiko.Message(decoded[len(_MAGIC) :])
    for _ in ("cipher", "kdf", "its options"):
        message.get_binary()
    message.get_int()
    return bytes(message.get_binary())
