"""Checks an RSA private key for damage. OpenSSL also tests its primes, which takes 40 to 400 ms."""

from __future__ import annotations

import math

from cryptography.hazmat.primitives.asymmetric import rsa


def require_consistent(key: rsa.RSAPrivateKey) -> None:
    """Raise ValueError unless the numbers fit each other as RFC 8017, section 3.2, requires."""
    numbers = key.private_numbers()
    p, q, d, public = numbers.p, numbers.q, numbers.d, numbers.public_numbers
    is_consistent = (
        min(p, q, public.e) > 2
        and p % 2 == q % 2 == 1
        and p * q == public.n
        and d * public.e % math.lcm(p - 1, q - 1) == 1
        and (numbers.dmp1, numbers.dmq1, numbers.iqmp) == (d % (p - 1), d % (q - 1), pow(q, -1, p))
    )
    if not is_consistent:
        raise ValueError("the RSA private key is damaged")
