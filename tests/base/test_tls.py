"""The TLS contexts that threads share do not change once they are in use."""

from __future__ import annotations

import os
import ssl
from pathlib import Path

import pytest

from kubeboot.artifacts import http as downloads
from kubeboot.kube.clients import http as kube
from tests.fakes import tls


def client_hello(context: ssl.SSLContext) -> bytes:
    sent = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname="example").do_handshake()
    return sent.read()


def test_a_connection_does_not_replace_the_protocols_that_other_threads_read() -> None:
    endpoint = kube.Endpoint("https://example", tls.authority().certificate)
    for context in (downloads._tls_context(None), kube.tls_context(endpoint)):
        context.set_alpn_protocols(["replacement"])
        hello = client_hello(context)
        assert b"\x08http/1.1" in hello and b"replacement" not in hello
        assert context.check_hostname and context.verify_mode == ssl.CERT_REQUIRED


@pytest.mark.needs("linux")
def test_a_client_key_reaches_no_disk_with_a_portable_python(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with kube._memory_file(b"key") as path:
        assert Path(path).read_bytes() == b"key" and str(Path(path).readlink()).startswith("/memfd:")
        assert not os.get_inheritable(int(Path(path).name))
