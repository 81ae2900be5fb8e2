"""A worker's kubelet certificate is requested once with the join token, and signed by the cluster."""

from __future__ import annotations

import base64
import datetime
from typing import Any

import pytest
from cryptography import x509

from kubeboot.base import errors
from kubeboot.components.kubelet import certificate
from kubeboot.components.kubelet.certificate import CURRENT_LINK, OWN_FILE
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Drift, Ok, Step, Target
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed
from kubeboot.kube.clients.api import ApiUnavailable
from kubeboot.pki import build, profiles
from kubeboot.steps import undo
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.pki import AT, authority
from tests.fakes.pki_steps import check
from tests.fakes.step_contract import converges

pytestmark = pytest.mark.sim

SPEC = ClusterSpec()
WORKER = NodeSettings("w-1", "10.0.0.21", "worker")
CA = authority()


def sign(api: FakeApi, obj: dict[str, Any]) -> None:
    """Approve the request and sign it for 90 days, as kube-controller-manager does."""
    asked = x509.load_pem_x509_csr(base64.b64decode(obj["spec"]["request"]))
    assert asked.is_signature_valid
    profile = profiles.kubelet_profile("w-1")
    assert asked.subject.rfc4514_string() == "CN=system:node:w-1,O=system:nodes"
    made = build.certificate(profile, asked.public_key(), CA, days=90, at=AT)  # type: ignore[arg-type]
    status = {"conditions": [{"type": "Approved"}], "certificate": base64.b64encode(made).decode()}
    api.put({**obj, "status": status})


def cluster(signs: bool = True) -> FakeApi:
    api = FakeApi()
    if signs:
        api.reactions.append(lambda api, op, obj: sign(api, obj))
    return api


def worker(authority_: bytes = CA.certificate, at: datetime.datetime = AT) -> tuple[Step, Step]:
    asked, stored = certificate.worker_steps(SPEC, WORKER, authority_, clock=lambda: at)
    return asked, stored


def only(api: FakeApi) -> dict[str, Any]:
    (obj,) = api.objects.values()
    return obj


def look(host: FakeHost, api: FakeApi, step: Step) -> str | None:
    assert step.settle is not None
    return step.settle.unmet_reason(Target(host, api).view, Values())


def join(host: FakeHost, api: FakeApi) -> None:
    asked, stored = worker()
    for step in (asked, stored):
        if isinstance(check(host, step, api=api), Drift):
            step.apply(Target(host, api), Values())
        assert check(host, step, api=api) == Ok()
        if step.settle is not None:
            assert look(host, api, step) is None


def test_the_request_qualifies_for_automatic_approval() -> None:
    """pkg/apis/certificates/helpers.go, ValidateKubeletClientCSR."""
    api = cluster()
    worker()[0].apply(Target(FakeHost("w-1"), api), Values())
    spec = only(api)["spec"]
    assert spec["signerName"] == "kubernetes.io/kube-apiserver-client-kubelet"
    assert spec["usages"] == ["digital signature", "client auth"]
    assert spec["expirationSeconds"] == 365 * 86400
    assert list(x509.load_pem_x509_csr(base64.b64decode(spec["request"])).extensions) == []


def test_the_request_step_converges_and_is_undone() -> None:
    drift = converges(worker()[0], FakeHost("w-1"), api=cluster())
    assert drift.summary == "request the kubelet's certificate"


def test_a_worker_gets_its_certificate_and_keeps_no_second_key() -> None:
    host, api = FakeHost("w-1"), cluster()
    join(host, api)
    assert host.symlinks == {CURRENT_LINK: OWN_FILE}
    assert certificate.KEY not in host.files
    assert [change.op for change in api.changes] == ["create"]


def test_undoing_both_steps_restores_the_machine() -> None:
    host, api = FakeHost("w-1"), cluster()
    before, changes = host.snapshot(), []
    for step in worker():
        changes += step.undo(Target(host, api).view)
        step.apply(Target(host, api), Values())
    for change in reversed(changes):
        undo.undo_change(change, Target(host, api))
    assert host.snapshot() == before


def test_a_second_run_sends_no_request() -> None:
    host = FakeHost("w-1")
    join(host, cluster())
    asked, stored = worker()
    assert (check(host, asked), check(host, stored)) == (Ok(), Ok())
    assert look(host, FakeApi(), asked) is None


@pytest.mark.parametrize("after", [False, True])
@pytest.mark.parametrize("write", range(1, 5))
def test_the_same_request_is_reused_after_a_kill_at_any_write(write: int, after: bool) -> None:
    host, api = FakeHost("w-1"), cluster()
    host.fail_at(write, CommandFailed("killed"), after=after)
    with pytest.raises(CommandFailed):
        join(host, api)
    host.faults.clear()
    join(host, api)
    assert [change.op for change in api.changes] == ["create"]
    assert certificate.KEY not in host.files


def test_a_lost_response_does_not_cause_a_second_request() -> None:
    host, api = FakeHost("w-1"), cluster()
    api.reactions.append(_answer_is_lost)
    with pytest.raises(ApiUnavailable):
        worker()[0].apply(Target(host, api), Values())
    del api.reactions[1:]
    assert check(host, worker()[0], api=api) == Ok()
    join(host, api)
    assert len(api.objects) == 1


def _answer_is_lost(api: FakeApi, op: str, obj: dict[str, Any]) -> None:
    raise ApiUnavailable("connection reset")


@pytest.mark.parametrize(
    ("status", "told"),
    [
        ({}, "the certificate signing request is not approved yet"),
        (
            {"conditions": [{"type": "Approved"}]},
            "the certificate signing request is approved but not signed yet",
        ),
    ],
)
def test_the_wait_reports_whether_approval_or_signing_is_pending(status: dict[str, Any], told: str) -> None:
    host, api = FakeHost("w-1"), cluster(signs=False)
    asked, stored = worker()
    asked.apply(Target(host, api), Values())
    api.put({**only(api), "status": status})
    assert look(host, api, asked) == told
    assert asked.settle is not None
    assert asked.settle.deadline == 60.0
    assert only(api)["metadata"]["name"] in asked.settle.explain(Target(host, api).view)
    with pytest.raises(errors.KubebootError, match="has not been issued"):
        stored.apply(Target(host, api), Values())


def test_an_unavailable_api_is_not_taken_for_a_missing_request() -> None:
    host, api = FakeHost("w-1"), cluster(signs=False)
    asked, _ = worker()
    asked.apply(Target(host, api), Values())
    api.unavailable = "booting"
    with pytest.raises(errors.Unreachable, match="booting"):
        look(host, api, asked)


def test_a_denial_aborts_the_wait_and_the_next_run_sends_a_new_request() -> None:
    host, api = FakeHost("w-1"), cluster(signs=False)
    asked, _ = worker()
    asked.apply(Target(host, api), Values())
    refused = {"conditions": [{"type": "Denied", "message": "not on my watch"}]}
    api.put({**only(api), "status": refused})
    with pytest.raises(errors.KubebootError, match="denied: not on my watch"):
        look(host, api, asked)
    assert check(host, asked, api=api) == Drift(
        "request the kubelet's certificate again: the last request was denied: not on my watch", "change"
    )
    api.reactions.append(lambda api, op, obj: sign(api, obj))
    join(host, api)
    assert len(api.objects) == 2


def test_a_deleted_request_is_recreated_with_the_same_key() -> None:
    host, api = FakeHost("w-1"), cluster(signs=False)
    worker()[0].apply(Target(host, api), Values())
    key = host.read(certificate.KEY)
    api.objects.clear()
    assert look(host, api, worker()[0]) == "the certificate signing request no longer exists"
    assert isinstance(check(host, worker()[0], api=api), Drift)
    worker()[0].apply(Target(host, api), Values())
    assert host.read(certificate.KEY) == key


def test_a_certificate_of_another_ca_is_not_stored() -> None:
    host, api = FakeHost("w-1"), cluster()
    asked, stored = worker(authority().certificate)
    asked.apply(Target(host, api), Values())
    with pytest.raises(errors.KubebootError, match="issued is not signed by the CA"):
        stored.apply(Target(host, api), Values())
    assert OWN_FILE not in host.files


def test_a_renamed_machine_uses_a_different_request_name() -> None:
    key = build.new_key()
    names = {certificate.request_name(profiles.kubelet_profile(node), key) for node in ("w-1", "w-2", "w-1")}
    assert len(names) == 2
    assert all(name.startswith("node-csr-") and len(name) < 64 for name in names)


def test_a_dry_run_on_a_fresh_machine_sends_no_request() -> None:
    assert all(isinstance(check(FakeHost("w-1"), step), Drift) for step in worker())
