"""The decisions of a TLS handshake, made on real certificates without the handshake."""

from __future__ import annotations

import functools

from cryptography import x509

from kubeboot.pki import inspect, pem


@functools.lru_cache(4096)
def is_trusted(chain: bytes, authorities: bytes) -> bool:
    """Return whether the chain leads from its first certificate to one of the authorities."""
    try:
        (leaf, *others), roots = pem.certificates(chain), pem.certificates(authorities)
    except ValueError:
        return False
    ends = (leaf, *(each for each in others if inspect.is_signed_by(leaf, each)))
    return any(inspect.is_signed_by(end, root) for end in ends for root in roots)


@functools.lru_cache(1024)
def names(chain: bytes) -> frozenset[str]:
    extensions = pem.certificates(chain)[0].extensions
    return frozenset(
        str(each.value) for each in extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    )


@functools.lru_cache(1024)
def common_name(chain: bytes) -> str:
    return str(pem.certificates(chain)[0].subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)[0].value)
