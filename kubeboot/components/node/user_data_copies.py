"""Finds private keys and bootstrap tokens in the copies of the user data that cloud-init keeps on a machine.

A worker is not trusted, so all sizes and counts are limited.
"""

from __future__ import annotations

import base64
import contextlib
import functools
import re
import zlib
from collections.abc import Iterable, Iterator

from cryptography.exceptions import UnsupportedAlgorithm

from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.pki import pem, tokens

DIRECTORY = "/var/lib/cloud"
_FILES = tuple(
    f"{name}.txt{end}" for name in ("user-data", "vendor-data", "vendor-data2") for end in ("", ".i")
)
"""The files that end in `.i` also have what the user data includes from a URL."""
_MAX_BYTES, _MAX_DECODED_BYTES, _MAX_INSTANCES, _MAX_KEYS = 1 << 20, 8 << 20, 8, 32
_BASE64 = re.compile(rb"[A-Za-z0-9+/]{24,}(?:\s+[A-Za-z0-9+/]+)*")
_KEY = re.compile(rb"(-----BEGIN [A-Z ]{0,9}PRIVATE KEY-----)([^-]{1,8000})(-----END [A-Z ]{11,20}-----)")
_TOKEN = re.compile(rb"(?<![a-z0-9])[a-z0-9]{6}\.[a-z0-9]{16}(?![a-z0-9])")


def read(host: HostView) -> tuple[bytes, ...]:
    """Return the user data and vendor data, and all that is compressed or encoded in them."""
    if not host.listdir(DIRECTORY):
        return ()
    instances = (f"instances/{name}" for name in host.listdir(f"{DIRECTORY}/instances")[:_MAX_INSTANCES])
    paths = (f"{DIRECTORY}/{each}/{name}" for each in ("instance", *instances) for name in _FILES)
    found = batch_reads.read_together(functools.partial(host.read_part, p, 0, _MAX_BYTES) for p in paths)
    return decoded(filter(None, found))


def decoded(documents: Iterable[bytes]) -> tuple[bytes, ...]:
    """Return the documents, followed by their content in gzip and Base64, as in MIME and `write_files`."""
    layers, size = list(dict.fromkeys(documents)), 0
    for layer in layers:
        for inner in _decode(layer):
            if (size := size + len(inner)) > _MAX_DECODED_BYTES:
                return tuple(layers)
            layers.append(inner)
    return tuple(layers)


def _decode(data: bytes) -> Iterator[bytes]:
    if data.startswith(b"\x1f\x8b"):
        with contextlib.suppress(zlib.error):
            yield zlib.decompressobj(zlib.MAX_WBITS | 16).decompress(data, _MAX_BYTES)
        return
    for match in _BASE64.finditer(_unescaped(data)):
        text = b"".join(match[0].split())
        yield base64.b64decode(text + b"A" * (-len(text) % 4))


def _unescaped(data: bytes) -> bytes:
    """Undo the line breaks of a quoted string in YAML or JSON."""
    return re.sub(rb"\\\n *\\?", b"", data).replace(b"\\r", b"").replace(b"\\n", b"\n")


def has_key_of(layers: Iterable[bytes], certificates: bytes | None) -> bool:
    """Return whether the user data has the private key of one of these certificates."""
    wanted = [each.public_key() for each in pem.readable_certificates(certificates)]
    blocks = dict.fromkeys(parts for layer in layers for parts in _KEY.findall(_unescaped(layer)))
    for begin, body, end in list(blocks)[:_MAX_KEYS]:
        with contextlib.suppress(ValueError, UnsupportedAlgorithm):
            if pem.private_key(b"\n".join((begin, *body.split(), end))).public_key() in wanted:
                return True
    return False


def find_tokens(layers: Iterable[bytes]) -> frozenset[tokens.BootstrapToken]:
    """Return all words that have the form of a bootstrap token."""
    words = (word for layer in layers for word in _TOKEN.findall(_unescaped(layer)))
    return frozenset(tokens.parse(word.decode()) for word in words)
