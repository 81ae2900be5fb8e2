"""CAs and ServiceAccount keys: the cluster depends on them, so they are never replaced."""

from __future__ import annotations

import pytest

from kubeboot.base import clocks
from kubeboot.components.credentials import certificates
from kubeboot.config.node import NodeSettings
from kubeboot.engine.step import Blocked, Ok, Step
from kubeboot.pki import build, kubeconfig, pem
from tests.fakes import tls
from tests.fakes.host import FakeHost
from tests.fakes.pki import AT, authority
from tests.fakes.pki_steps import DAY, PKI, check, pki, run, steps
from tests.fakes.step_contract import converges

pytestmark = pytest.mark.sim


@pytest.fixture
def host() -> FakeHost:
    return FakeHost("cp-1")


@pytest.fixture
def done(host: FakeHost) -> FakeHost:
    run(host, steps())
    return host


@pytest.mark.parametrize("file", ["ca", "etcd/ca", "front-proxy-ca"])
def test_a_ca_without_its_key_is_not_replaced(done: FakeHost, file: str) -> None:
    done.remove(f"{PKI}/{file}.key")
    found = check(done, steps()[f"pki/{file.replace('/', '-')}"])
    assert isinstance(found, Blocked)
    assert found.reason == "KB_CA_KEY_MISSING"
    assert f"{PKI}/{file}.key" in (found.hint or "")


def test_a_lost_ca_is_not_replaced_while_its_leaf_certificates_exist(done: FakeHost) -> None:
    done.remove(f"{PKI}/etcd/ca.crt")
    done.remove(f"{PKI}/etcd/ca.key")
    found = check(done, steps()["pki/etcd-ca"])
    assert isinstance(found, Blocked)
    assert found.message == f"{PKI}/etcd/ca.crt, which signed etcd/server.crt, is missing or damaged"
    assert "restore the file from a backup" in (found.hint or "")


def test_a_lost_ca_certificate_is_recreated_from_its_key(done: FakeHost) -> None:
    """The key and name are unchanged, so all issued certificates and public key pins stay valid."""
    done.remove(f"{PKI}/ca.crt")
    assert converges(steps()["pki/ca"], done).summary == "create /etc/kubernetes/pki/ca.crt and its key"
    assert {found for name, found in run(done, steps())[1].items() if name != "pki/ca"} == {Ok()}


@pytest.mark.parametrize("data", [b"", bytes(700), b"rubbish"], ids=["empty", "zeros", "rubbish"])
@pytest.mark.parametrize("file", ["ca", "etcd/ca", "front-proxy-ca", "sa"])
def test_a_file_damaged_by_a_power_loss_is_recreated(done: FakeHost, file: str, data: bytes) -> None:
    path = f"{PKI}/sa.pub" if file == "sa" else f"{PKI}/{file}.crt"
    before = done.read(path)
    done.write(path, data, 0o600 if file == "sa" else 0o644)
    converges(steps()[f"pki/{file.replace('/', '-')}"], done)
    if file == "sa":
        assert done.read(path) == before
    assert {found for name, found in run(done, steps())[1].items() if name != f"pki/{file}"} == {Ok()}


def test_the_cluster_ca_certificate_is_restored_from_a_kubeconfig(done: FakeHost) -> None:
    """Machines that have joined compare the CA certificate with their own copy."""
    before = done.read(f"{PKI}/ca.crt") or b""
    config = kubeconfig.Kubeconfig("kubernetes", "https://192.0.2.11:8443", before, "admin", token="x")
    done.write("/etc/kubernetes/admin.conf", b"")
    done.write("/etc/kubernetes/super-admin.conf", kubeconfig.encode(config))
    done.write(f"{PKI}/ca.crt", b"")
    run(done, steps())
    assert done.read(f"{PKI}/ca.crt") == before


def test_a_ca_certificate_is_not_recreated_from_a_foreign_key(done: FakeHost) -> None:
    done.remove(f"{PKI}/ca.crt")
    done.write(f"{PKI}/ca.key", authority().key, 0o600)
    assert isinstance(check(done, steps()["pki/ca"]), Blocked)


@pytest.mark.parametrize(
    ("file", "data", "told"),
    [
        ("ca.key", b"rubbish", "ca.crt does not match its private key"),
        ("ca.key", authority().key, "ca.crt does not match its private key"),
    ],
)
def test_a_damaged_ca_is_not_replaced(done: FakeHost, file: str, data: bytes, told: str) -> None:
    done.write(f"{PKI}/{file}", data, 0o600)
    found = check(done, steps()["pki/ca"])
    assert isinstance(found, Blocked)
    assert found.message == f"{PKI}/{told}"


def test_a_broken_key_without_certificate_is_not_replaced(host: FakeHost) -> None:
    host.write(f"{PKI}/ca.key", b"rubbish", 0o600)
    assert isinstance(check(host, steps()["pki/ca"]), Blocked)


@pytest.mark.parametrize(("days", "told"), [(3650, "expired on"), (-1, "is not valid before")])
def test_a_ca_outside_its_validity_period_is_not_replaced(done: FakeHost, days: int, told: str) -> None:
    found = check(done, steps(at=AT + days * DAY)["pki/ca"])
    assert isinstance(found, Blocked)
    assert told in found.message


def test_the_mode_of_an_exposed_ca_key_is_corrected(done: FakeHost) -> None:
    done.chmod(f"{PKI}/ca.key", 0o640)
    assert converges(steps()["pki/ca"], done).change == "change"


def test_the_issuers_of_an_intermediate_ca_get_a_different_pem_label(host: FakeHost) -> None:
    """Only the first certificate in ca.crt keeps the standard PEM label.

    The controller manager signs with a file of one certificate, and API servers accept the clients of that
    CA.
    """
    root = tls.authority("Example Root")
    own = tls.intermediate("Example Kubernetes", root)
    host.write(f"{PKI}/ca.crt", own.certificate + root.certificate)
    host.write(f"{PKI}/ca.key", own.key, 0o600)
    assert converges(steps(at=clocks.utc_now())["pki/ca"], host).change == "change"
    labelled = host.read(f"{PKI}/ca.crt") or b""
    assert labelled.count(b"BEGIN CERTIFICATE") == labelled.count(b"BEGIN X509 CERTIFICATE") == 1


def test_the_ca_is_passed_to_other_steps_as_a_secret(done: FakeHost) -> None:
    vals, _ = run(done, steps())
    assert repr(vals.need(certificates.CA)) == "***"
    assert vals.need(certificates.CA).reveal().certificate == done.read(f"{PKI}/ca.crt")


def test_a_lost_public_key_is_derived_from_the_private_key(done: FakeHost) -> None:
    public = done.read(f"{PKI}/sa.pub")
    done.remove(f"{PKI}/sa.pub")
    assert converges(steps()["pki/sa"], done).summary == "create /etc/kubernetes/pki/sa.pub"
    assert done.read(f"{PKI}/sa.pub") == public


def test_a_second_public_key_is_left_in_place(done: FakeHost) -> None:
    old = pem.encode_public_key(pem.private_key(authority().key).public_key())
    done.write(f"{PKI}/sa.pub", old + (done.read(f"{PKI}/sa.pub") or b""), 0o600)
    assert check(done, steps()["pki/sa"]) == Ok()


@pytest.mark.parametrize(
    ("file", "data", "told"),
    [
        ("sa.key", None, "sa.pub exists without sa.key"),
        ("sa.key", b"rubbish", "sa.key is not a private key"),
        ("sa.key", authority().key, "sa.pub is not the public key of sa.key"),
        (
            "sa.pub",
            pem.encode_public_key(build.new_key().public_key()),
            "sa.pub is not the public key of sa.key",
        ),
    ],
)
def test_service_account_keys_are_never_replaced(
    done: FakeHost, file: str, data: bytes | None, told: str
) -> None:
    done.remove(f"{PKI}/{file}")
    if data is not None:
        done.write(f"{PKI}/{file}", data, 0o600)
    found = check(done, steps()["pki/sa"])
    assert isinstance(found, Blocked)
    assert found.message == f"{PKI}/{told}"


CA, OTHER = authority().certificate, authority().certificate


def _worker(data: bytes = CA) -> Step:
    (step,) = certificates.worker_steps(NodeSettings("w-1", "10.0.0.21", "worker"), data)
    return step


def test_a_worker_gets_the_certificate_and_nothing_else(host: FakeHost) -> None:
    assert converges(_worker(), host).change == "create"
    assert list(pki(host)) == ["ca.crt"]
    assert check(host, _worker()) == Ok()


def test_a_bundle_that_contains_the_cluster_ca_is_left_alone(host: FakeHost) -> None:
    host.write(f"{PKI}/ca.crt", OTHER + CA)
    assert check(host, _worker()) == Ok()


def test_a_bundle_that_lacks_a_new_ca_is_replaced(host: FakeHost) -> None:
    host.write(f"{PKI}/ca.crt", CA)
    assert (
        converges(_worker(CA + OTHER), host).summary
        == "ca.crt is missing one of the cluster's CA certificates"
    )


def test_a_machine_of_another_cluster_is_not_taken_over(host: FakeHost) -> None:
    host.write(f"{PKI}/ca.crt", OTHER)
    found = check(host, _worker())
    assert isinstance(found, Blocked)
    assert found.reason == "KB_OTHER_CLUSTER"


def test_the_mode_of_a_world_writable_certificate_is_corrected(host: FakeHost) -> None:
    host.write(f"{PKI}/ca.crt", CA, 0o666)
    assert converges(_worker(), host).summary == "ca.crt has mode 0666 instead of 0644"
