"""An intermediate CA: its issuers are found and distinguished from the cluster's own CAs."""

from __future__ import annotations

import ssl

import pytest

from kubeboot.pki import authority_chain, build, pem
from tests.fakes import tls

ROOT = tls.authority("Example Root")
MIDDLE = tls.intermediate("Example Issuing", ROOT)
OWN = tls.intermediate("Example Kubernetes", MIDDLE)


def joined(*pairs: build.KeyPair) -> bytes:
    return b"".join(pair.certificate for pair in pairs)


@pytest.mark.parametrize(
    ("data", "name"),
    [
        (joined(ROOT), None),
        (joined(OWN), "CN=Example Issuing"),
        (joined(OWN, MIDDLE), "CN=Example Root"),
        (joined(OWN, ROOT), "CN=Example Issuing"),
        (joined(OWN, ROOT, MIDDLE), None),
    ],
)
def test_the_missing_issuer_is_named(data: bytes, name: str | None) -> None:
    assert authority_chain.missing_issuer(data) == name


def test_only_issuers_get_the_label_that_kubernetes_skips() -> None:
    other = tls.authority("another one, while the authority is changed")
    labelled = authority_chain.label_issuers(joined(OWN, MIDDLE, ROOT, other))
    labels = [block.splitlines()[0] for block in pem.blocks(labelled, "CERTIFICATE")]
    plain, older = b"-----BEGIN CERTIFICATE-----", b"-----BEGIN X509 CERTIFICATE-----"
    assert labels == [plain, older, older, plain]
    assert pem.certificates(labelled) == pem.certificates(joined(OWN, MIDDLE, ROOT, other))
    assert authority_chain.label_issuers(labelled) == labelled


def test_openssl_reads_both_labels() -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=authority_chain.label_issuers(joined(OWN, MIDDLE, ROOT)).decode())
    assert len(context.get_ca_certs()) == 3


def test_a_file_with_a_single_ca_is_unchanged() -> None:
    data = b"# ours\n" + joined(ROOT)
    assert authority_chain.label_issuers(data) == data
