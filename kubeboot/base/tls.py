"""The TLS context of kubeboot's HTTP clients."""

from __future__ import annotations

import ssl
from collections.abc import Iterable


class _SharedContext(ssl.SSLContext):
    def set_alpn_protocols(self, alpn_protocols: Iterable[str]) -> None:
        """Do nothing: a context must not change while other threads make connections from it.

        httpcore2 calls this for every connection. OpenSSL would free the list that another thread is copying,
        and the server would reject that thread's ClientHello with the alert `decode_error`.
        """


def client_context() -> ssl.SSLContext:
    """Create a context for HTTP/1.1 that threads can share. It verifies servers, and trusts no CA yet.

    A trusted CA may be an intermediate one. Unlike the default context of Python 3.13, this one accepts a CA
    without keyUsage, as `openssl req -x509` creates it.
    """
    context = _SharedContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    ssl.SSLContext.set_alpn_protocols(context, ["http/1.1"])
    return context
