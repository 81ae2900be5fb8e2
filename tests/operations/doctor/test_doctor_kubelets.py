"""The findings of `kubeboot doctor` about the serving certificates of kubelets."""

from __future__ import annotations

import dataclasses
import datetime

import pytest

from kubeboot.base.paths import PKI_DIR
from kubeboot.config.spec import ApiServer, ClusterSpec
from kubeboot.kube.objects.serving_requests import ServingRequest
from kubeboot.operations.doctor import kubelets
from kubeboot.operations.doctor.context import DoctorContext
from tests.fakes import tls
from tests.fakes.healthy_cluster import found, host_of, well

pytestmark = pytest.mark.sim

NOW = datetime.datetime.now(datetime.UTC)


def asking(request: ServingRequest) -> DoctorContext:
    context = well()
    return dataclasses.replace(context, status=dataclasses.replace(context.status, requests=(request,)))


def test_a_new_certificate_request_is_not_a_finding() -> None:
    new = ServingRequest("w", "csr-1", datetime.datetime.now(datetime.UTC))
    assert found(asking(new), (kubelets.requests,)) == []


def test_old_and_refused_certificate_requests_are_findings() -> None:
    old = ServingRequest("w", "csr-1", NOW - datetime.timedelta(minutes=5))
    assert found(asking(old), (kubelets.requests,)) == ["error:KubeletRequest-w"]
    refused = ServingRequest("w", "csr-1", NOW, "10.0.0.9 belongs to worker-2")
    (finding,) = kubelets.requests(asking(refused))
    assert (
        finding.message == "the kubelet of w was refused a serving certificate: 10.0.0.9 belongs to worker-2"
    )
    assert "kubectl certificate approve csr-1" in finding.hint


@pytest.mark.parametrize(
    ("verifies", "expected"),
    [
        (True, ["error:KubeletCertificate-cp-1", "error:KubeletCertificate-worker-1"]),
        (None, ["warning:KubeletVerification"]),
        (False, []),
    ],
)
def test_findings_for_unverifiable_kubelets_depend_on_verify_kubelets(
    verifies: bool | None, expected: list[str]
) -> None:
    context = dataclasses.replace(well(), spec=ClusterSpec(api_server=ApiServer(verify_kubelets=verifies)))
    host_of(context).write(f"{PKI_DIR}/ca.crt", tls.authority().certificate)
    assert found(context, (kubelets.certificates,)) == expected
