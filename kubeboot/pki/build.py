"""Creates keys, CAs, certificates and certificate signing requests."""

from __future__ import annotations

import dataclasses
import datetime
import ipaddress
from collections.abc import Callable, Mapping
from types import MappingProxyType

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kubeboot.base import errors
from kubeboot.pki import addresses, pem
from kubeboot.pki.profiles import Profile, Usage

CLOCK_TOLERANCE = datetime.timedelta(minutes=10)
"""Certificates are backdated by this much, because the clocks of machines differ."""

OIDS: Mapping[Usage, x509.ObjectIdentifier] = MappingProxyType(
    {Usage.SERVER: ExtendedKeyUsageOID.SERVER_AUTH, Usage.CLIENT: ExtendedKeyUsageOID.CLIENT_AUTH}
)

_ALGORITHMS: Mapping[str, Callable[[], pem.PrivateKey]] = MappingProxyType(
    {
        "ECDSA-P256": lambda: ec.generate_private_key(ec.SECP256R1()),
        "ECDSA-P384": lambda: ec.generate_private_key(ec.SECP384R1()),
        "RSA-2048": lambda: rsa.generate_private_key(65537, 2048),
        "RSA-3072": lambda: rsa.generate_private_key(65537, 3072),
        "RSA-4096": lambda: rsa.generate_private_key(65537, 4096),
    }
)


@dataclasses.dataclass(frozen=True)
class KeyPair:
    """A certificate and its private key, both PEM."""

    certificate: bytes
    key: bytes = dataclasses.field(repr=False)


def new_key(algorithm: str = "ECDSA-P256") -> pem.PrivateKey:
    """Create a private key. Raise KeyError for an algorithm that the configuration does not allow."""
    return _ALGORITHMS[algorithm]()


def authority(common_name: str, key: pem.PrivateKey, *, days: int, at: datetime.datetime) -> bytes:
    """Create a self-signed CA certificate. As in kubeadm, its common name is also a DNS name."""
    profile = Profile(common_name, usages=(), names=(common_name,))
    subject = _subject(profile)
    builder = _builder(profile, key.public_key(), subject, at)
    builder = builder.not_valid_after(_expiry(at, days))
    builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False)
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), True)
    return _sign(builder.add_extension(_key_usage(signs=True), True), key)


def certificate(
    profile: Profile, public_key: pem.PublicKey, signer: KeyPair, *, days: float, at: datetime.datetime
) -> bytes:
    """Create a certificate that `signer` signs. It expires no later than the CA."""
    authority_certificate = pem.certificates(signer.certificate)[0]
    builder = _builder(profile, public_key, authority_certificate.subject, at)
    builder = builder.not_valid_after(min(_expiry(at, days), authority_certificate.not_valid_after_utc))
    builder = builder.add_extension(_authority_key(authority_certificate), False)
    builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), True)
    return _sign(builder.add_extension(_key_usage(signs=False), True), pem.private_key(signer.key))


def renewed(old: bytes, signer: KeyPair, *, days: int, at: datetime.datetime) -> bytes:
    """Return a copy of the certificate with new dates. It expires no later than the CA."""
    current, authority_certificate = pem.certificates(old)[0], pem.certificates(signer.certificate)[0]
    end = min(_expiry(at, days), authority_certificate.not_valid_after_utc)
    return _sign(_copy(current, authority_certificate, at, end), pem.private_key(signer.key))


def with_names(old: bytes, names: tuple[str, ...], signer: KeyPair, *, at: datetime.datetime) -> bytes:
    """Return a copy of the certificate with these alternative names and the same lifetime, starting now."""
    current, authority_certificate = pem.certificates(old)[0], pem.certificates(signer.certificate)[0]
    life = current.not_valid_after_utc - current.not_valid_before_utc
    end = min(at + life, authority_certificate.not_valid_after_utc)
    alternative = x509.SubjectAlternativeName(general_names(names))
    return _sign(_copy(current, authority_certificate, at, end, alternative), pem.private_key(signer.key))


def cross_signed(authority_certificate: bytes, signer: KeyPair, *, at: datetime.datetime) -> bytes:
    """Cross-sign a CA certificate, so that clients that trust `signer` trust both CAs."""
    own, other = pem.certificates(authority_certificate)[0], pem.certificates(signer.certificate)[0]
    end = min(own.not_valid_after_utc, other.not_valid_after_utc)
    return _sign(_copy(own, other, at, end), pem.private_key(signer.key))


def _copy(
    certificate: x509.Certificate,
    authority: x509.Certificate,
    at: datetime.datetime,
    end: datetime.datetime,
    names: x509.SubjectAlternativeName | None = None,
) -> x509.CertificateBuilder:
    """Copy the subject, key and extensions, with this issuer and new dates. `names` replaces the SANs."""
    authority_key = _authority_key(authority)
    builder = (
        x509.CertificateBuilder()
        .issuer_name(authority.subject)
        .subject_name(certificate.subject)
        .public_key(certificate.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(at - CLOCK_TOLERANCE)
        .not_valid_after(end)
    )
    replaced = {authority_key.oid, *((names.oid,) if names else ())}
    for extension in pem.extensions(certificate):
        if extension.oid not in replaced:  # a CA from openssl has its own authority key identifier
            builder = builder.add_extension(extension.value, extension.critical)
    builder = builder.add_extension(names, False) if names else builder
    return builder.add_extension(authority_key, False)


def request(profile: Profile, key: pem.PrivateKey) -> bytes:
    """Create a certificate signing request (PEM) for the subject and names of `profile`."""
    builder = x509.CertificateSigningRequestBuilder().subject_name(_subject(profile))
    if profile.names:
        builder = builder.add_extension(x509.SubjectAlternativeName(general_names(profile.names)), False)
    return builder.sign(key, _hash(key)).public_bytes(serialization.Encoding.PEM)


def general_names(names: tuple[str, ...]) -> list[x509.GeneralName]:
    """Convert IP addresses and DNS names to subject alternative names."""
    try:
        return [
            x509.IPAddress(ipaddress.ip_address(n)) if addresses.is_ip(n) else x509.DNSName(n) for n in names
        ]
    except ValueError as error:
        raise errors.ConfigInvalid(
            f"one of the names {', '.join(names)} is not valid in a certificate: {error}",
            hint="write international names in their xn-- form",
        ) from None


def _subject(profile: Profile) -> x509.Name:
    """Build the subject without X.520's limit of 64 characters: a kubelet's common name may have 75."""
    groups = [x509.NameAttribute(NameOID.ORGANIZATION_NAME, name) for name in profile.organizations]
    return x509.Name([*groups, x509.NameAttribute(NameOID.COMMON_NAME, profile.common_name, _validate=False)])


def _builder(
    profile: Profile, public_key: pem.PublicKey, issuer: x509.Name, at: datetime.datetime
) -> x509.CertificateBuilder:
    builder = (
        x509.CertificateBuilder()
        .issuer_name(issuer)
        .subject_name(_subject(profile))
        .public_key(public_key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(at - CLOCK_TOLERANCE)
    )
    if profile.names:
        builder = builder.add_extension(x509.SubjectAlternativeName(general_names(profile.names)), False)
    if profile.usages:
        usages = [OIDS[usage] for usage in profile.usages]
        builder = builder.add_extension(x509.ExtendedKeyUsage(usages), False)
    return builder


def _authority_key(authority_certificate: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    stated = pem.extension(authority_certificate, x509.SubjectKeyIdentifier)
    identifier = stated or x509.SubjectKeyIdentifier.from_public_key(authority_certificate.public_key())
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier)


def _key_usage(*, signs: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        key_encipherment=True,
        key_cert_sign=signs,
        crl_sign=False,
        content_commitment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _expiry(at: datetime.datetime, days: float) -> datetime.datetime:
    return at + datetime.timedelta(days=days)


def _hash(key: pem.PrivateKey) -> hashes.SHA256 | hashes.SHA384:
    needs_sha384 = isinstance(key, ec.EllipticCurvePrivateKey) and key.curve.key_size > 256
    return hashes.SHA384() if needs_sha384 else hashes.SHA256()


def _sign(builder: x509.CertificateBuilder, key: pem.PrivateKey) -> bytes:
    return pem.encode_certificate(builder.sign(key, _hash(key)))
