"""The controller manager and the scheduler serve with their own certificates, and never restart for them."""

from __future__ import annotations

import dataclasses
from unittest import mock

import pytest
from cryptography import x509

from kubeboot.components.control_plane import control_plane_pods, controller_certificates, static_pod_edits
from kubeboot.config.spec import ClusterSpec
from kubeboot.pki import profiles
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.host import FakeHost

PKI = "/etc/kubernetes/pki"
COMPONENTS = ("controller-manager", "scheduler")
FLAG = f"--cert-dir={PKI}/scheduler"


def scheduler(**settings: object) -> controller_certificates.EnsureServingPod:
    pod = control_plane_pods.scheduler_pod(ClusterSpec.model_validate({"scheduler": settings}), "scheduler:2")
    return controller_certificates.EnsureServingPod(id="scheduler", title="", on="cp-1", pod=pod)


@pytest.fixture
def host() -> FakeHost:
    machine = FakeHost("cp-1")
    for suffix in ("crt", "key"):
        machine.write(f"{PKI}/scheduler/kube-scheduler.{suffix}", b"PEM", 0o600)
    return machine


@pytest.mark.parametrize("flag", ["cert-dir", "tls-cert-file", "tls-private-key-file"])
def test_a_certificate_of_the_user_is_kept(host: FakeHost, flag: str) -> None:
    assert FLAG not in scheduler(extraArgs=({"name": flag, "value": "/srv/tls"},)).pod_on(host).command


def test_a_missing_certificate_is_not_used() -> None:
    assert FLAG not in scheduler().pod_on(FakeHost("cp-1")).command


@pytest.mark.parametrize(("image", "is_added"), [("scheduler:2", False), ("scheduler:1", True)])
def test_an_existing_pod_gets_the_flag_with_its_next_image(
    host: FakeHost, image: str, is_added: bool
) -> None:
    step = scheduler()
    host.write(step.pod.path, dataclasses.replace(step.pod, image=image).render("").encode(), 0o600)
    assert (FLAG in step.pod_on(host).command) is is_added


def test_the_flag_is_no_manual_edit(host: FakeHost) -> None:
    pod = scheduler().pod
    edited = dataclasses.replace(pod, command=(*pod.command, FLAG, "--v=4"))
    host.write(pod.path, edited.render("").encode(), 0o600)
    edits = static_pod_edits.find_edits(pod, host)
    assert edits is not None and edits.added == ("--v=4",)


@pytest.mark.sim
@pytest.mark.slow
def test_they_are_listed_renewed_and_rotated() -> None:
    centre, serials = DataCentre(), set()
    config = centre.config("cp-1")
    for line in (f"up --config {config}", "certs renew", f"certs rotate-ca ca --yes --config {config}"):
        centre.run(line, on="workstation" if config in line else "cp-1").require_success()
        read = centre["cp-1"].read
        for name in COMPONENTS:
            assert f"--cert-dir={PKI}/{name}".encode() in read(f"/etc/kubernetes/manifests/kube-{name}.yaml")
            certificate = x509.load_pem_x509_certificate(read(f"{PKI}/{name}/kube-{name}.crt"))
            certificate.verify_directly_issued_by(x509.load_pem_x509_certificate(read(f"{PKI}/ca.crt")))
            names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
            assert list(names) == [x509.DNSName(f"kube-{name}")]
            serials.add(certificate.serial_number)
    assert len(serials) == 6
    listed = centre.run("certs status", on="cp-1").out
    assert all(f"{name}-server" in listed for name in COMPONENTS)
    centre["cp-1"].remove(f"{PKI}/scheduler/kube-scheduler.crt")
    assert "kube-scheduler.crt" in centre.run("doctor", on="cp-1").text


@pytest.mark.sim
@pytest.mark.slow
def test_a_cluster_of_an_earlier_version_is_healthy_and_restarts_nothing() -> None:
    centre = DataCentre()
    up = f"up --config {centre.config('cp-1')}"
    earlier = tuple(row for row in profiles.CERTIFICATES if "/kube-" not in row.file)
    with mock.patch.object(profiles, "CERTIFICATES", earlier):
        centre.run(up).require_success()
    for line in ("doctor", "status", "certs status", "certs renew"):
        centre.run(line, on="cp-1").require_success()
    for _ in range(2):
        assert centre.run(up).require_success().disruptions == []
    assert FLAG.encode() not in centre["cp-1"].read("/etc/kubernetes/manifests/kube-scheduler.yaml")
