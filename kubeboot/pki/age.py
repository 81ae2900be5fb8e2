"""Encrypts and decrypts streams in the age format (https://age-encryption.org/v1).

age's own passphrase mode is not used: the library raises scrypt's cost until it needs 256 MiB to 1 GiB of
memory, and it cannot stream in that mode. Instead, the stream is encrypted to a new Ed25519 key, which is
written before it as an OpenSSH private key that the passphrase protects. The `age` program reads such keys.

Anyone can encrypt to that key, because its public half is readable. So the plaintext ends with a seal: an
HMAC that needs the private key, and that `tar` ignores. The private key itself says that a seal must follow,
so that nobody without the passphrase can make the file look like an unsealed one of version 1.3 or older.
"""

from __future__ import annotations

import base64
import binascii
import collections
import contextlib
import dataclasses
import hashlib
import hmac
import itertools
import os
import re
import secrets
import unicodedata
from collections.abc import Callable, Iterable, Iterator
from typing import IO, Any, cast

import pyrage
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

_PrivateKey = PrivateKeyTypes | serialization.SSHPrivateKeyTypes

KDF_ROUNDS = 128
"""Rounds of bcrypt_pbkdf, which take about a second. ssh-keygen's default is 16."""
_AGE_LINE = b"age-encryption.org/v1\n"
_KEY_LINE = b"kubeboot-backup/v1 sha256:"
"""The checksum of the key follows, so that a damaged key is not reported as a wrong passphrase."""
_KEY_END = b"-----END OPENSSH PRIVATE KEY-----\n"
_KEY_TEXT = re.compile(rb"-----BEGIN OPENSSH PRIVATE KEY-----\n([A-Za-z0-9+/=\n]+)" + _KEY_END)
_PROTECTED_ED25519 = re.compile(
    rb"openssh-key-v1\0\0{3}\x0aaes256-ctr\0{3}\x06bcrypt\0{3}\x18.{24}\0{3}\x01"
    rb"\0{3}\x33\0{3}\x0bssh-ed25519\0{3}\x20",
    re.DOTALL,
)
"""The only layout of a key that kubeboot writes. A forger could supply a key without a passphrase, or use
other field lengths to move the private key onto bytes whose plaintext is known."""
_RANDOM_BYTES = 24
"""The random part of a private key. The other 8 bytes are its digest, which announces the seal."""
_SEAL_BYTES = 512
"""One block of a tar archive."""
_CHUNK = 1 << 20
_MAX_HEADER = 4096
_NO_MATCH = "No matching keys"
_OPENSSH = (serialization.Encoding.PEM, serialization.PrivateFormat.OpenSSH)
_UNSUPPORTED = re.compile(r"age1[a-z0-9+._-]+1|AGE-SECRET-KEY-PQ-|AGE-PLUGIN-")
"""Bech32 data has no "1", so a second one ends the name of a key type, as in `age1pq1` or `age1yubikey1`."""
_UNSEALED = (
    "is from an earlier kubeboot, so its passphrase does not prove who wrote it; use it only if nobody else"
    " could change the file, and choose a new passphrase for new backups"
)
_UNCHECKED = (
    "was opened with a private key, which does not prove who wrote it; to check a backup that has a"
    " passphrase, omit --identity"
)
_UNSUPPORTED_KEY = "a post-quantum or plugin key of age, but only its X25519 keys are supported"


class Damaged(ValueError):
    """The stream is not an intact age file."""


class WrongKey(ValueError):
    """The passphrase or the identities do not decrypt the stream."""


class Forged(ValueError):
    """The stream has the header of a passphrase, but was written without that passphrase."""


@dataclasses.dataclass(frozen=True)
class Identity:
    """A private key that decrypts."""

    key: object = dataclasses.field(repr=False)


def check_recipient(text: str) -> str | None:
    """Return why the text is not a public key that age can encrypt to, or None if it is valid."""
    if "AGE-SECRET-KEY-" in text.upper() or "PRIVATE KEY" in text:
        return "is a private key, not a public key"
    with contextlib.suppress(pyrage.RecipientError):
        if text.isprintable() and _recipient(text):
            return None
    if _UNSUPPORTED.match(text):
        return f"is {_UNSUPPORTED_KEY}"
    return "is neither an age public key (age1…) nor an SSH public key (ssh-ed25519 or ssh-rsa)"


def _recipient(text: str) -> object:
    return (pyrage.ssh if text.startswith("ssh-") else pyrage.x25519).Recipient.from_str(text)


def key_lines(text: str) -> tuple[str, ...]:
    """Return the lines of a key file, without comments and empty lines."""
    return tuple(line for line in map(str.strip, text.splitlines()) if line and not line.startswith("#"))


def parse_identities(text: str, ask_passphrase: Callable[[], str]) -> tuple[Identity, ...]:
    """Return the keys in a file from age-keygen or ssh-keygen. Raise WrongKey if there are none."""
    lines = key_lines(text)
    try:
        if "PRIVATE KEY-----" in text:
            # An empty line must follow the headers of an encrypted PEM key.
            pem = "".join(f"{line}\n\n" if line.startswith("DEK-Info:") else f"{line}\n" for line in lines)
            return (_ssh_identity(pem.encode(), ask_passphrase),)
        if supported := [line for line in lines if not _UNSUPPORTED.match(line)]:
            return tuple(Identity(pyrage.x25519.Identity.from_str(line)) for line in supported)
        if lines:
            raise WrongKey(f"it contains {_UNSUPPORTED_KEY}")
    except WrongKey:
        raise
    except (pyrage.IdentityError, UnsupportedAlgorithm, ValueError):
        pass
    raise WrongKey("it contains neither an age identity nor an Ed25519 or RSA private key")


def _ssh_identity(data: bytes, ask_passphrase: Callable[[], str]) -> Identity:
    try:
        key = _load_key(data, None)
    except TypeError:
        key = _unlock(data, ask_passphrase())
    return _identity(key)


def _identity(key: _PrivateKey) -> Identity:
    plain = key.private_bytes(*_OPENSSH, serialization.NoEncryption())
    return Identity(pyrage.ssh.Identity.from_buffer(plain))


def _load_key(data: bytes, password: bytes | None) -> _PrivateKey:
    if b"OPENSSH PRIVATE KEY" in data:
        return serialization.load_ssh_private_key(data, password)
    return serialization.load_pem_private_key(data, password)


def _unlock(data: bytes, passphrase: str) -> _PrivateKey:
    """Try the passphrase as given, then as other keyboards and editors would have written it."""
    text = _encode(passphrase).decode(errors="surrogateescape")  # an ASCII locale leaves UTF-8 undecoded
    forms = (text, unicodedata.normalize("NFC", text), unicodedata.normalize("NFD", text))
    for form in dict.fromkeys((*forms, *map(str.strip, forms))):
        with contextlib.suppress(ValueError, TypeError):
            return _load_key(data, _encode(form))
    raise WrongKey("the passphrase is wrong")


def passphrase_warnings(passphrase: str) -> Iterator[str]:
    """Yield the invisible properties of a new passphrase that must be repeated to decrypt."""
    if passphrase != passphrase.strip():
        yield "the passphrase starts or ends with whitespace, which you must also enter to open the backup"
    if not (unicodedata.is_normalized("NFC", passphrase) or unicodedata.is_normalized("NFD", passphrase)):
        yield "the passphrase mixes Unicode forms, so typing it may not open the backup: keep an exact copy"


def _encode(passphrase: str) -> bytes:
    return passphrase.encode(errors="surrogateescape")


def encrypt(
    chunks: Iterable[bytes], output: IO[bytes], recipients: Iterable[str], passphrase: str = ""
) -> None:
    """Write the chunks so that each recipient, and the passphrase if there is one, can decrypt them."""
    keys = list(recipients)
    if passphrase:
        own = _announcing_seal(secrets.token_bytes(_RANDOM_BYTES))
        keys.append(_write_key(output, Ed25519PrivateKey.from_private_bytes(own), passphrase))
        chunks = _sealed(chunks, own)
    with _Transfer(chunks, output) as transfer:
        pyrage.encrypt_io(transfer, transfer, [_recipient(key) for key in keys])


def _announcing_seal(random: bytes) -> bytes:
    return (random + hmac.digest(random, b"kubeboot-backup sealed key", "sha256"))[:32]


def _sealed(chunks: Iterable[bytes], private_key: bytes) -> Iterator[bytes]:
    """Yield the chunks, and then their seal."""
    seal = hmac.new(hmac.digest(private_key, b"kubeboot-backup seal", "sha256"), digestmod="sha256")
    for chunk in chunks:
        seal.update(chunk)
        yield chunk
    yield seal.digest().ljust(_SEAL_BYTES, b"\0")


def _remove_seal(plain: IO[bytes], private_key: bytes) -> None:
    """Remove the seal from the end of the file. If it is wrong, empty the file and raise Forged."""
    plain.seek(max(plain.seek(0, os.SEEK_END) - _SEAL_BYTES, 0))
    size, found = plain.tell(), plain.read()
    plain.truncate(size)
    plain.seek(0)
    (expected,) = collections.deque(_sealed(iter(lambda: plain.read(_CHUNK), b""), private_key), maxlen=1)
    if not hmac.compare_digest(found, expected):
        plain.truncate(0)
        raise Forged("its content was written without its passphrase")


def _write_key(output: IO[bytes], key: Ed25519PrivateKey, passphrase: str) -> str:
    """Write the private key under the protection of the passphrase, and return its public key."""
    builder = serialization.PrivateFormat.OpenSSH.encryption_builder().kdf_rounds(KDF_ROUNDS)
    protected = key.private_bytes(*_OPENSSH, builder.build(_encode(passphrase)))
    output.write(_checksum_line(protected) + b"\n" + protected)
    public = key.public_key().public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    return public.decode()


def _checksum_line(key: bytes) -> bytes:
    return _KEY_LINE + hashlib.sha256(key).hexdigest().encode()


def decrypt(
    source: IO[bytes],
    output: IO[bytes],
    identities: Iterable[Identity],
    ask_passphrase: Callable[[], str],
    passphrase: str = "",
) -> str | None:
    """Write the plaintext to an empty file. Return a warning if a passphrase has not proved who wrote it.

    The passphrase is requested only if no identity is given. With identities, `passphrase` checks the seal.
    """
    header, head = _split_header(source.read(_MAX_HEADER))
    given, own = tuple(identities), None
    if not given:
        if not header:
            raise WrongKey("it is encrypted to public keys, and no private key was given")
        own = _own_key(header, ask_passphrase)
    elif header and passphrase:
        with contextlib.suppress(WrongKey):
            own = _own_key(header, lambda: passphrase)
    keys = [each.key for each in given or map(_identity, filter(None, [own]))]
    _decrypt(itertools.chain([head], iter(lambda: source.read(_CHUNK), b"")), output, keys, bool(given))
    if own is None:
        return _UNCHECKED if header or passphrase else None
    private_key = own.private_bytes_raw()
    if private_key != _announcing_seal(private_key[:_RANDOM_BYTES]):
        return _UNSEALED
    _remove_seal(output, private_key)
    return None


def _own_key(header: bytes, ask_passphrase: Callable[[], str]) -> Ed25519PrivateKey:
    text = _KEY_TEXT.fullmatch(header)
    with contextlib.suppress(binascii.Error):
        if text and _PROTECTED_ED25519.match(base64.b64decode(text[1])):
            return cast(Ed25519PrivateKey, _unlock(header, ask_passphrase()))
    raise Forged("the key in its header was not written by kubeboot with a passphrase")


def _decrypt(chunks: Iterable[bytes], output: IO[bytes], keys: list[object], are_given: bool) -> None:
    with _Transfer(chunks, output) as transfer:
        try:
            pyrage.decrypt_io(transfer, transfer, keys)
        except (pyrage.DecryptError, OSError) as error:
            if "KeyboardInterrupt" in str(error):
                raise KeyboardInterrupt from None
            if are_given and _NO_MATCH in str(error):
                raise WrongKey("it was not encrypted for any of the given private keys") from None
            raise Damaged("it is damaged or truncated") from None


def is_encrypted(head: bytes) -> bool:
    """Return whether `decrypt` can read a file that starts with these bytes."""
    return head.startswith((_AGE_LINE, _KEY_LINE))


def _split_header(head: bytes) -> tuple[bytes, bytes]:
    """Return the protected key, if there is one, and the beginning of the age file."""
    if head.startswith(_AGE_LINE):
        return b"", head
    if not head.startswith(_KEY_LINE):
        raise Damaged("it does not start with the header of a backup")
    line, _, rest = head.partition(b"\n")
    key, end, rest = rest.partition(_KEY_END)
    if line != _checksum_line(key + end):
        raise Damaged("it is damaged or truncated")
    return key + end, rest


class _Transfer(contextlib.AbstractContextManager["_Transfer"]):
    """The reader and writer for pyrage. It raises the first I/O error, which pyrage would hide or drop."""

    def __init__(self, chunks: Iterable[bytes], output: IO[bytes]) -> None:
        self._chunks, self._output = filter(None, chunks), output
        self._rest = memoryview(b"")
        self._error: BaseException | None = None

    def __exit__(self, *_: object) -> None:
        if self._error is not None:
            raise self._error

    def read(self, size: int) -> bytes:
        data = self._rest or memoryview(self._call(next, self._chunks, b""))
        self._rest = data[size:]
        return bytes(data[:size])

    def write(self, data: bytes) -> int:
        return int(self._call(self._output.write, data))

    def flush(self) -> None:
        self._call(self._output.flush)

    def _call(self, function: Callable[..., Any], *arguments: object) -> Any:  # noqa: ANN401 - the function's
        try:
            return function(*arguments)
        except BaseException as error:
            self._error = self._error or error
            raise
