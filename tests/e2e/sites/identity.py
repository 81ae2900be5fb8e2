"""The CA of the stand-ins, their certificate, and the tokens that their registry accepts."""

from __future__ import annotations

import base64
import dataclasses
import datetime
import json
import time
from collections.abc import Iterable

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, utils

SERVICE = "stand-ins"
"""The issuer and the audience of tokens."""
_DAY = datetime.timedelta(days=1)


@dataclasses.dataclass(frozen=True)
class Identity:
    """A CA as plain `openssl req -x509` makes it: without keyUsage, which Python 3.13 refuses by default."""

    key: ec.EllipticCurvePrivateKey
    certificate: x509.Certificate

    @classmethod
    def new(cls) -> Identity:
        """A new CA."""
        key = ec.generate_private_key(ec.SECP256R1())
        builder = _builder(SERVICE, key).add_extension(x509.BasicConstraints(True, None), critical=True)
        return cls(key, builder.sign(key, hashes.SHA256()))

    @property
    def ca(self) -> bytes:
        """The CA's certificate."""
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    def server(self, hosts: Iterable[str]) -> bytes:
        """A certificate for these hosts, and its key."""
        key = ec.generate_private_key(ec.SECP256R1())
        names = x509.SubjectAlternativeName([x509.DNSName(host) for host in hosts])
        signed = _builder("server", key).add_extension(names, critical=False).sign(self.key, hashes.SHA256())
        return signed.public_bytes(serialization.Encoding.PEM) + key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )

    def pull_token(self, repository: str) -> str:
        """A JSON web token that allows pulls from one repository."""
        chain = [base64.b64encode(self.certificate.public_bytes(serialization.Encoding.DER)).decode()]
        now, access = int(time.time()), [{"type": "repository", "name": repository, "actions": ["pull"]}]
        claims = {"iss": SERVICE, "aud": SERVICE, "nbf": now - 60, "exp": now + 86_400, "access": access}
        parts = ({"typ": "JWT", "alg": "ES256", "x5c": chain}, claims)
        signed = ".".join(_encode(json.dumps(part).encode()) for part in parts)
        numbers = utils.decode_dss_signature(self.key.sign(signed.encode(), ec.ECDSA(hashes.SHA256())))
        return f"{signed}.{_encode(b''.join(number.to_bytes(32, 'big') for number in numbers))}"


def _builder(subject: str, key: ec.EllipticCurvePrivateKey) -> x509.CertificateBuilder:
    def name(text: str) -> x509.Name:
        return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, text)])

    now = datetime.datetime.now(datetime.UTC)
    return x509.CertificateBuilder(
        name(SERVICE), name(subject), key.public_key(), x509.random_serial_number(), now - _DAY, now + _DAY
    )


def _encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()
