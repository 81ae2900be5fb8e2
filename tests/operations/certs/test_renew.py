"""`kubeboot certs renew` and the remaining validity of certificates, on an in-memory control plane."""

from __future__ import annotations

import dataclasses
import datetime
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from kubeboot.base import clocks, errors
from kubeboot.components.credentials import certificate_timer, certificates, kubeconfigs, renewal
from kubeboot.engine import journal
from kubeboot.engine.events import Notice
from kubeboot.engine.step import Ok, Target
from kubeboot.engine.values import Secret
from kubeboot.kube.clients.api import NoApi
from kubeboot.operations.certs import renew_certificates
from kubeboot.operations.status import status
from kubeboot.pki import build, pem
from tests.fakes.host import FakeHost
from tests.fakes.pki_steps import NODE, PKI, SPEC, run, steps

pytestmark = pytest.mark.sim

DAY = datetime.timedelta(days=1)
NOW = clocks.utc_now()


def control_plane(age: float) -> FakeHost:
    """Return a control plane whose certificates were signed `age` days ago."""
    host, at = FakeHost("cp-1"), NOW - age * DAY
    values, _ = run(host, steps(at=at))
    for step in kubeconfigs.init_steps(SPEC, NODE, "x:8443", clock=lambda: at):
        if step.id.startswith("kubeconfig/"):
            step.apply(Target(host, NoApi()), values)
    host.write(journal.PATH, b'{"run": "init"}\n')
    return host


@pytest.fixture
def host() -> Iterator[FakeHost]:
    made = control_plane(300)
    with (
        mock.patch.object(renew_certificates, "LocalView", lambda: made),
        mock.patch.object(renew_certificates, "LocalHost", lambda name: made),
    ):
        yield made


def days(host: FakeHost) -> dict[str, int]:
    return {each.name: round(each.days_left or -1) for each in status.read_certificates(host, NOW)}


def go(*names: str, ca_keys: Path | None = None, dry_run: bool = False) -> list[str]:
    """Renew the certificates, and return the warnings."""
    events: list[object] = []
    renew_certificates.renew(names, str(ca_keys) if ca_keys else None, events.append, dry=dry_run)
    return [event.message for event in events if isinstance(event, Notice) and event.level == "warning"]


def test_a_certificate_that_was_just_issued_is_renewed_too(host: FakeHost) -> None:
    versions = set()
    for _ in range(3):
        go("apiserver")
        versions.add(host.read(f"{PKI}/apiserver.crt"))
    assert len(versions) == 3


def test_all_certificates_are_renewed_with_the_same_keys_and_show_no_drift(host: FakeHost) -> None:
    keys = {path: file for path, file in host.files.items() if path.endswith(".key")}
    assert set(days(host).values()) == {65, 3350}
    assert go() == []
    assert set(days(host).values()) == {365, 3350}
    assert keys.items() <= host.files.items()
    values, found = run(host, steps(at=NOW + DAY))
    assert set(found.values()) == {Ok()}
    for step in kubeconfigs.init_steps(SPEC, NODE, "x:8443"):
        if step.id.startswith("kubeconfig/") and step.id != "kubeconfig/kubelet":
            assert step.check(Target(host, NoApi()).view, values) == Ok(), step.id


def test_certificates_can_be_renewed_by_name_and_a_dry_run_renews_none(host: FakeHost) -> None:
    go("apiserver", dry_run=True)
    assert days(host)["apiserver"] == 65
    go("apiserver", "scheduler.conf", "admin.conf")
    assert {name for name, left in days(host).items() if left == 365} == {
        "apiserver", "scheduler", "scheduler.conf", "admin.conf",
    }  # fmt: skip


def test_nothing_is_signed_if_the_clock_is_implausible(host: FakeHost) -> None:
    """The clock shows a time before the CAs were created."""
    host.known_facts = dataclasses.replace(host.facts(), clock=(NOW - 310 * DAY).timestamp())
    before = host.snapshot()
    with pytest.raises(errors.PreflightFailed, match=r"clock shows .* nothing was changed") as caught:
        go()
    assert "timedatectl" in str(caught.value.hint)
    assert host.snapshot() == before


def test_an_unknown_name_is_refused(host: FakeHost) -> None:
    with pytest.raises(errors.UsageProblem, match="no certificate `apisever`") as caught:
        go("apisever")
    assert "apiserver" in str(caught.value.hint)


def test_a_ca_key_that_is_stored_elsewhere_can_be_supplied_for_a_renewal(
    host: FakeHost, tmp_path: Path
) -> None:
    key = host.files.pop(f"{PKI}/etcd/ca.key").data
    assert len(go()) == 4, "one warning for each of etcd's certificates"
    assert (days(host)["etcd-server"], days(host)["apiserver"]) == (65, 365)
    with pytest.raises(errors.PreflightFailed, match="nothing was changed") as caught:
        go("etcd-server")
    assert caught.value.reason == "KB_CA_KEY_MISSING"
    (tmp_path / "etcd").mkdir()
    (tmp_path / "etcd/ca.key").write_bytes(pem.encode_key(build.new_key()))
    with pytest.raises(errors.KubebootError, match="does not match its private key"):
        go("etcd-server", ca_keys=tmp_path)
    (tmp_path / "etcd/ca.key").write_bytes(key)
    go("etcd-server", ca_keys=tmp_path)
    assert days(host)["etcd-server"] == 365
    assert f"{PKI}/etcd/ca.key" not in host.files


@pytest.mark.parametrize(
    ("age", "has_key", "level"),
    [(250, True, None), (275, True, "warning"), (360, True, "error"), (300, False, None),
     (310, False, "warning")],
)  # fmt: skip
def test_a_failing_renewal_is_reported_months_before_expiry(
    age: int, has_key: bool, level: str | None
) -> None:
    host = control_plane(age)
    if not has_key:
        del host.files[f"{PKI}/ca.key"]
    found = {each.name: each for each in status.read_certificates(host, NOW)}["apiserver"]
    assert (found.level, found.renewer) == (level, "timer" if has_key else "nobody")


def test_the_script_renews_a_certificate_before_it_is_reported_as_overdue() -> None:
    """The script renews with a third of the lifetime left, less a per-machine offset of up to a tenth."""
    assert certificate_timer.OVERDUE < 1 / 3 * 0.9
    assert certificates.renew_days(365) < 365 * certificate_timer.OVERDUE


def test_the_repr_of_the_renewal_step_contains_no_key(host: FakeHost) -> None:
    (first, *_) = renewal.read_certificates(host)
    pair = renew_certificates.read_signers(host, None)["ca"]
    step = renewal.RenewCertificate(
        id="x", title="x", on="cp-1", certificate=first, signer=Secret(pair), days=1
    )
    assert "PRIVATE" not in repr(step)
