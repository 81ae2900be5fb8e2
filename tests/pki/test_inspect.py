"""Certificate inspection reports each problem with a specific message."""

from __future__ import annotations

import dataclasses
import datetime

import cryptography
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import ExtensionOID

from kubeboot.base import errors
from kubeboot.cluster.charts import chart_certificates
from kubeboot.pki import build, inspect, pem
from kubeboot.pki.profiles import Profile, Usage
from tests.fakes.pki import AT, authority, leaf

CA = authority()
WANTED = Profile("kube-apiserver", ("ops",), (Usage.SERVER,), ("kubernetes", "10.0.0.5", "::1"))
GOOD = leaf(WANTED, CA)
DAY = datetime.timedelta(days=1)


def problems(
    pair: build.KeyPair = GOOD,
    wanted: Profile = WANTED,
    signer: bytes = CA.certificate,
    at: datetime.datetime = AT,
    renew_days: int = 0,
) -> tuple[str, ...]:
    return inspect.problems(pair.certificate, pair.key, wanted, signer, at=at, renew_days=renew_days)


def test_a_valid_certificate_has_no_problems() -> None:
    assert problems() == ()


def test_a_certificate_without_the_extension_has_no_alternative_names() -> None:
    assert inspect.alternative_names(pem.certificates(leaf(Profile("admin"), CA).certificate)[0]) == set()


@pytest.mark.parametrize(
    "oid",
    [ExtensionOID.SUBJECT_ALTERNATIVE_NAME, ExtensionOID.ISSUER_ALTERNATIVE_NAME],
    ids=["subject", "issuer"],
)
def test_an_invalid_extension_is_a_problem_of_every_kind_of_certificate(oid: x509.ObjectIdentifier) -> None:
    name, key = pem.certificates(CA.certificate)[0].subject, pem.private_key(CA.key)
    truncated = x509.Extension(oid, False, x509.UnrecognizedExtension(oid, b"\x30\x01"))
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, AT, AT + DAY, [truncated])
    pair = build.KeyPair(pem.encode_certificate(builder.sign(key, hashes.SHA256())), CA.key)
    expected = ("has an invalid extension, such as an empty list of alternative names",)
    assert problems(pair) == expected
    assert inspect.authority_problems(pair.certificate, pair.key, at=AT) == expected
    assert inspect.client_problems(pair.certificate, pair.key, at=AT) == expected


def test_no_reader_of_extensions_crashes_on_an_empty_list_of_names() -> None:
    name, key = pem.certificates(CA.certificate)[0].subject, pem.private_key(CA.key)
    oid = ExtensionOID.SUBJECT_ALTERNATIVE_NAME
    empty = x509.Extension(oid, False, x509.UnrecognizedExtension(oid, b"\x30\x00"))
    parsed = x509.CertificateBuilder(name, name, key.public_key(), 1, AT, AT + DAY, [empty]).sign(
        key, hashes.SHA256()
    )
    data = pem.encode_certificate(parsed)
    assert len(chart_certificates.names(data.decode())) == 1
    if int(cryptography.__version__.partition(".")[0]) >= 51:  # Older versions accept it.
        for use in (
            lambda: build.renewed(data, CA, days=1, at=AT),
            lambda: inspect.alternative_names(parsed),
        ):
            with pytest.raises(errors.KubebootError, match=r"the certificate CN=.* has an invalid extension"):
                use()


def test_additional_sans_are_accepted() -> None:
    assert problems(wanted=dataclasses.replace(WANTED, names=("kubernetes",))) == ()


def test_names_are_normalised_before_comparison() -> None:
    assert problems(wanted=dataclasses.replace(WANTED, names=("KUBERNETES", "0:0:0:0:0:0:0:1"))) == ()


def test_an_additional_key_usage_is_accepted_and_a_missing_one_is_not() -> None:
    both = leaf(dataclasses.replace(WANTED, usages=(Usage.SERVER, Usage.CLIENT)), CA)
    assert problems(both) == ()
    wanted = dataclasses.replace(WANTED, usages=(Usage.SERVER, Usage.CLIENT))
    assert problems(wanted=wanted) == ("lacks the extended key usage client auth",)


@pytest.mark.parametrize(
    ("change", "told"),
    [
        ({"names": ("kubernetes", "10.0.0.6")}, "lacks the name 10.0.0.6"),
        ({"names": ("b.example", "a.example")}, "lacks the names a.example, b.example"),
        ({"common_name": "etcd"}, "has the common name 'kube-apiserver' instead of 'etcd'"),
        ({"organizations": ()}, "has the organizations ops instead of none"),
        ({"organizations": ("a", "ops")}, "has the organizations ops instead of a, ops"),
    ],
)
def test_the_subject_and_sans_must_match_the_profile(change: dict[str, tuple[str, ...]], told: str) -> None:
    assert problems(wanted=dataclasses.replace(WANTED, **change)) == (told,)  # type: ignore[arg-type]


def test_another_ca_of_the_same_name_is_detected() -> None:
    assert problems(signer=authority().certificate) == ("is not signed by the CA kubernetes",)


def test_any_ca_of_a_bundle_may_be_the_signer() -> None:
    assert problems(signer=authority().certificate + CA.certificate) == ()


def test_a_mismatched_key_is_detected() -> None:
    other = build.KeyPair(GOOD.certificate, pem.encode_key(build.new_key()))
    assert problems(other) == ("does not match its private key",)
    assert problems(build.KeyPair(GOOD.certificate, b"rubbish")) == ("does not match its private key",)


def test_a_missing_key_is_detected() -> None:
    found = inspect.problems(GOOD.certificate, None, WANTED, CA.certificate, at=AT)
    assert found == ("has no private key",)


@pytest.mark.parametrize(
    ("days", "renew", "told"),
    [
        (300, 30, ()),
        (336, 30, ("expires in 29 days",)),
        (364, 30, ("expires in 1 day",)),
        (364, 0, ()),
        (365, 0, ("expired on 2027-06-01",)),
        (-1, 0, ("is not valid before 2026-06-01 11:50 UTC",)),
    ],
)
def test_the_validity_period_and_the_renewal_window_are_checked(
    days: int, renew: int, told: tuple[str, ...]
) -> None:
    assert problems(at=AT + days * DAY, renew_days=renew) == told


def test_a_certificate_that_expires_with_its_ca_is_not_due_for_renewal() -> None:
    """Otherwise every run in the CA's last month would reissue the certificate and never converge."""
    key = build.new_key()
    old = build.KeyPair(build.authority("kubernetes", key, days=10, at=AT), pem.encode_key(key))
    assert problems(leaf(WANTED, old), signer=old.certificate, renew_days=30) == ()


def test_a_ca_certificate_is_not_accepted_as_a_leaf() -> None:
    assert "is a CA certificate" in problems(CA, Profile("kubernetes", usages=()))


@pytest.mark.parametrize("data", [b"", b"-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n"])
def test_unreadable_files(data: bytes) -> None:
    assert problems(build.KeyPair(data, GOOD.key)) == ("is not a readable certificate",)
    assert inspect.authority_problems(data, GOOD.key, at=AT) == ("is not a readable certificate",)
    assert not inspect.is_issued_by(GOOD.certificate, data)


def test_problems_of_a_ca_are_reported() -> None:
    assert inspect.authority_problems(CA.certificate, CA.key, at=AT) == ()
    assert inspect.authority_problems(CA.certificate, GOOD.key, at=AT) == ("does not match its private key",)
    assert inspect.authority_problems(GOOD.certificate, GOOD.key, at=AT) == ("is not a CA certificate",)
    later = inspect.authority_problems(CA.certificate, CA.key, at=AT + 3650 * DAY)
    assert later == ("expired on 2036-05-29",)


def test_a_renewed_ca_with_the_same_key_still_verifies_its_leaves() -> None:
    again = build.authority("kubernetes", pem.private_key(CA.key), days=3650, at=AT + DAY)
    assert again != CA.certificate
    assert problems(signer=again, at=AT + DAY) == ()
