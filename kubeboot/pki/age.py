"""Encrypts and decrypts streams in the age format (https://age-encryption.org/v1).

age's own passphrase mode is not used: the library raises scrypt's cost until it needs 256 MiB to 1 GiB of
memory, and it cannot stream in that mode. Instead, the stream is encrypted to a new Ed25519 key, which is
written before it as an OpenSSH private key that the passphrase protects. The `age` program reads such keys.
"""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import re
import unicodedata
from collections.abc import Callable, Iterable, Iterator
from typing import IO, Any

import pyrage
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

KDF_ROUNDS = 128
"""Rounds of bcrypt_pbkdf, which take about a second. ssh-keygen's default is 16."""
_AGE_LINE = b"age-encryption.org/v1\n"
_KEY_LINE = b"kubeboot-backup/v1 sha256:"
"""The checksum of the key follows, so that a damaged key is not reported as a wrong passphrase."""
_KEY_END = b"-----END OPENSSH PRIVATE KEY-----\n"
_MAX_HEADER = 4096
_NO_MATCH = "No matching keys"
_OPENSSH = (serialization.Encoding.PEM, serialization.PrivateFormat.OpenSSH)
_UNSUPPORTED = re.compile(r"age1[a-z0-9+._-]+1|AGE-SECRET-KEY-PQ-|AGE-PLUGIN-")
"""Bech32 data has no "1", so a second one ends the name of a key type, as in `age1pq1` or `age1yubikey1`."""
_UNSUPPORTED_KEY = "a post-quantum or plugin key of age, but only its X25519 keys are supported"


class Damaged(ValueError):
    """The stream is not an intact age file."""


class WrongKey(ValueError):
    """The passphrase or the identities do not decrypt the stream."""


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
    plain = key.private_bytes(*_OPENSSH, serialization.NoEncryption())
    return Identity(pyrage.ssh.Identity.from_buffer(plain))


def _load_key(data: bytes, password: bytes | None) -> PrivateKeyTypes:
    if b"OPENSSH PRIVATE KEY" in data:
        return serialization.load_ssh_private_key(data, password)
    return serialization.load_pem_private_key(data, password)


def _unlock(data: bytes, passphrase: str) -> PrivateKeyTypes:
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
    keys = [*recipients, *((_write_key(output, passphrase),) if passphrase else ())]
    with _Transfer(chunks, output) as transfer:
        pyrage.encrypt_io(transfer, transfer, [_recipient(key) for key in keys])


def _write_key(output: IO[bytes], passphrase: str) -> str:
    """Write a new private key that the passphrase protects, and return its public key."""
    key = Ed25519PrivateKey.generate()
    builder = serialization.PrivateFormat.OpenSSH.encryption_builder().kdf_rounds(KDF_ROUNDS)
    protected = key.private_bytes(*_OPENSSH, builder.build(_encode(passphrase)))
    output.write(_checksum_line(protected) + b"\n" + protected)
    public = key.public_key().public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
    return public.decode()


def _checksum_line(key: bytes) -> bytes:
    return _KEY_LINE + hashlib.sha256(key).hexdigest().encode()


def decrypt(
    source: IO[bytes], output: IO[bytes], identities: Iterable[Identity], ask_passphrase: Callable[[], str]
) -> None:
    """Write the plaintext. The passphrase is requested only if no identity is given."""
    own_key, head = _split_header(source.read(_MAX_HEADER))
    given = tuple(identities)
    if not (given or own_key):
        raise WrongKey("it is encrypted to public keys, and no private key was given")
    keys = [identity.key for identity in given or (_ssh_identity(own_key, ask_passphrase),)]

    def chunks() -> Iterator[bytes]:
        yield head
        yield from iter(lambda: source.read(1 << 20), b"")

    with _Transfer(chunks(), output) as transfer:
        try:
            pyrage.decrypt_io(transfer, transfer, keys)
        except (pyrage.DecryptError, OSError) as error:
            if "KeyboardInterrupt" in str(error):
                raise KeyboardInterrupt from None
            if given and _NO_MATCH in str(error):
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
