"""A file with the certificate of an intermediate CA, such as a company's, and those of its issuers.

OpenSSL, and therefore haproxy, trusts a CA only if it knows its issuers up to a self-signed root. Kubernetes
components must not trust these issuers, or they would accept clients of the company's other CAs. They read
only PEM blocks labelled CERTIFICATE, while OpenSSL also reads its older label, X509 CERTIFICATE.
"""

from __future__ import annotations

from cryptography import x509

from kubeboot.pki import inspect, pem

_LABEL, _OLDER_LABEL = b" CERTIFICATE-----", b" X509 CERTIFICATE-----"


def missing_issuer(data: bytes) -> str | None:
    """Return the subject of the issuer that a PEM file lacks, or None if the chain reaches a root."""
    last = _chain(data)[-1]
    return None if inspect.is_signed_by(last, last) else last.issuer.rfc4514_string()


def label_issuers(data: bytes) -> bytes:
    """Return the file with the older label on the issuers of its first certificate."""
    issuers = _chain(data)[1:]
    for block in pem.blocks(data, "CERTIFICATE"):
        if _OLDER_LABEL not in block and x509.load_pem_x509_certificate(block) in issuers:
            data = data.replace(block, block.replace(_LABEL, _OLDER_LABEL))
    return data


def is_bundle(data: bytes) -> bool:
    """Return whether Kubernetes components find more than one certificate in the file."""
    return sum(_OLDER_LABEL not in block for block in pem.blocks(data, "CERTIFICATE")) > 1


def first_certificate(data: bytes) -> bytes:
    """Return a file with only the first certificate, which belongs to the CA's key."""
    return b"".join(block.rstrip() + b"\n" for block in pem.blocks(data, "CERTIFICATE")[:1])


def _chain(data: bytes) -> tuple[x509.Certificate, ...]:
    """Return the first certificate, its issuer, and so on, as far as they are in the file."""
    first, *others = pem.certificates(data)
    chain = [first]
    while not inspect.is_signed_by(chain[-1], chain[-1]):
        issuer = next((other for other in others if inspect.is_signed_by(chain[-1], other)), None)
        if issuer is None:
            break
        others.remove(issuer)
        chain.append(issuer)
    return tuple(chain)
