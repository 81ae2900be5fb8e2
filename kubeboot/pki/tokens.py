"""Bootstrap tokens (`id.secret`), with which machines discover the cluster and request certificates."""

from __future__ import annotations

import base64
import dataclasses
import hashlib
import hmac
import json
import re
import secrets
import string
from collections.abc import Iterable
from typing import Any

from kubeboot.base import errors
from kubeboot.pki import pem

ALPHABET = string.digits + string.ascii_lowercase
SECRET_PREFIX = "bootstrap-token-"  # noqa: S105 - the name of an API object
SECRET_TYPE = "bootstrap.kubernetes.io/token"  # noqa: S105
BOOTSTRAP_GROUP = "system:bootstrappers:kubeadm:default-node-token"

_PATTERN = re.compile(r"([a-z0-9]{6})\.([a-z0-9]{16})")


@dataclasses.dataclass(frozen=True)
class BootstrapToken:
    """A bootstrap token. Its id is public; its secret is not shown in `repr`."""

    id: str
    secret: str = dataclasses.field(repr=False)

    @property
    def text(self) -> str:
        """Return the token as `id.secret`, which must not be logged."""
        return f"{self.id}.{self.secret}"

    @property
    def object_name(self) -> str:
        """Return the name of the token's Secret in kube-system."""
        return SECRET_PREFIX + self.id


def generate() -> BootstrapToken:
    """Create a random token. Its secret has 83 bits of entropy."""
    return BootstrapToken(_random(6), _random(16))


def parse(text: str) -> BootstrapToken:
    """Parse a token, ignoring white space around it. The error does not contain the text."""
    match = _PATTERN.fullmatch(text.strip())
    if match is None:
        raise errors.UsageProblem(
            f"the bootstrap token is invalid: {_format_problem(text.strip())}",
            hint="a token is 6 characters, a dot and 16 characters, each a-z or 0-9; "
            "`kubeboot token create` on a control plane prints a new one",
            reason="KB_TOKEN_FORMAT",
        )
    return BootstrapToken(match[1], match[2])


def _random(length: int) -> str:
    return "".join(secrets.choice(ALPHABET) for _ in range(length))


def _format_problem(text: str) -> str:
    """Describe what is wrong with a malformed token, without showing the token."""
    parts = text.split(".")
    if len(parts) != 2:
        return f"it has {len(parts) - 1} dots instead of 1"
    if (len(parts[0]), len(parts[1])) != (6, 16):
        return f"it has {len(parts[0])} and {len(parts[1])} characters instead of 6 and 16"
    return "it has characters other than a-z and 0-9"


# The detached signature (JWS, HS256) of cluster-info with a bootstrap token.

SIGNATURE_PREFIX = "jws-kubeconfig-"
"""Prefix of a signature's key in ConfigMap cluster-info, before the token's id."""


def verify_cluster_info(signature: str, content: str, token: BootstrapToken) -> bool:
    """Return whether the content was signed with this token."""
    header, dots, encoded_mac = signature.partition("..")
    try:
        header_fields = json.loads(_decode(header))
        received_mac = _decode(encoded_mac)
    except (ValueError, RecursionError):
        return False
    has_token_id = isinstance(header_fields, dict) and (
        header_fields.get("alg"),
        header_fields.get("kid"),
    ) == ("HS256", token.id)
    return bool(dots) and has_token_id and hmac.compare_digest(received_mac, _mac(header, content, token))


def _mac(header: str, content: str, token: BootstrapToken) -> bytes:
    message = f"{header}.{encode(content.encode())}".encode()
    return hmac.new(token.secret.encode(), message, hashlib.sha256).digest()


def encode(data: bytes) -> str:
    """Encode data in Base64 as a JSON Web Token does."""
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def _decode(text: str) -> bytes:
    data = text.encode("ascii")
    if b"+" in data or b"/" in data:  # Python accepts them, from 3.15 on with a warning
        raise ValueError("the text is not URL-safe Base64")
    return base64.b64decode(data + b"=" * (-len(data) % 4), altchars=b"-_", validate=True)


# Pins (`sha256:<hex>`) of a CA's public key, with which joining machines verify the cluster.

_PIN = re.compile(r"sha256:[0-9a-f]{64}")


def pin(certificate: bytes) -> str:
    """Return the pin of the first certificate (PEM): the digest of its public key, which renewal keeps."""
    key = pem.certificates(certificate)[0].public_key()
    return "sha256:" + hashlib.sha256(pem.spki(key)).hexdigest()  # type: ignore[arg-type]


def parse_pin(text: str) -> str:
    """Validate a pin and convert it to lower case."""
    normalized = text.strip().lower()
    if not _PIN.fullmatch(normalized):
        raise errors.UsageProblem(
            f"{text!r} is not the hash of a CA certificate: it must be sha256: and 64 hexadecimal digits",
            hint="`kubeboot token create --print-join-command` on a control plane prints it",
            reason="KB_PIN_FORMAT",
        )
    return normalized


def is_pinned(certificate: bytes, pins: Iterable[str]) -> bool:
    """Return whether the CA matches one of the pins. An unreadable certificate matches none."""
    try:
        actual = pin(certificate)
    except ValueError:
        return False
    return any(hmac.compare_digest(actual, parse_pin(pinned)) for pinned in pins)


def read_jwt_part(token: bytes, part: int) -> Any:  # noqa: ANN401 - JSON is untyped
    """Return the header (0) or the claims (1) of a JSON Web Token, without verifying its signature.

    Raise IndexError or ValueError if the token is malformed.
    """
    return json.loads(_decode(token.split(b".")[part].decode("ascii")))
