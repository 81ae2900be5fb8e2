"""Certificates valid for minutes, on a real cluster: it works across several expiries without a restart."""

from __future__ import annotations

import datetime
import json
import time

import pytest

from kubeboot.actions import renew_certificates
from kubeboot.components.credentials import certificate_timer, renewal
from kubeboot.engine.step import Target
from kubeboot.engine.values import Secret, Values
from kubeboot.kube.clients.api import NoApi
from kubeboot.pki import build, pem
from tests.e2e.support.harness import Lab, Machine

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines()]

CONFIG = b"""
apiVersion: kubeboot.io/v1alpha1
kind: Cluster
single: true
certificates: {validityDays: 1}
"""
LIFE = 12 * 60
"""The certificate lifetime in seconds.

With ten minutes of backdating, a third of the validity is seven minutes. Components load a new file within
five.
"""
DURATION = 26 * 60
"""Four certificates of each kind have expired by then."""
SERVICE = f"[Service]\nEnvironment=KUBEBOOT_RENEWAL_VALIDITY={LIFE}\n"
TIMER = "[Timer]\nOnActiveSec=\nOnActiveSec=1s\nOnUnitActiveSec=45s\nAccuracySec=1s\n"
KUBECTL = ("kubectl", "--kubeconfig", "/etc/kubernetes/admin.conf", "--request-timeout", "20s")
DEPLOYMENT = b"""
apiVersion: apps/v1
kind: Deployment
metadata: {name: late}
spec:
  selector: {matchLabels: {app: late}}
  template:
    metadata: {labels: {app: late}}
    spec: {containers: [{name: httpd, image: httpd:2.4-alpine, imagePullPolicy: IfNotPresent}]}
"""


def expire_soon(machine: Machine) -> None:
    """Reissue each certificate as if it were almost a year old, with LIFE seconds left."""
    host, year = machine.host, datetime.timedelta(days=365)
    signers, now = renew_certificates.read_signers(host, None), build.utc_now()
    for certificate in renewal.read_certificates(host):
        if certificate.renewer == "timer":
            signer = Secret(signers[certificate.signer])
            signed_at = now - year + datetime.timedelta(seconds=LIFE)
            step = renewal.RenewCertificate(
                id="old", title="", on=machine.name, certificate=certificate, signer=signer, days=365,
                since=now, clock=lambda at=signed_at: at,
            )  # fmt: skip
            step.apply(Target(host, NoApi()), Values())


def renew_every_minute(machine: Machine) -> None:
    """Run the installed renewal script, service and timer with a shorter interval and validity."""
    for unit, text in ((certificate_timer.SERVICE, SERVICE), (certificate_timer.TIMER, TIMER)):
        machine.host.write(f"/etc/systemd/system/{unit}.d/test.conf", text.encode())
    machine.run("systemctl", "daemon-reload")
    machine.run("systemctl", "restart", certificate_timer.TIMER)


def processes(machine: Machine) -> str:
    """Return the control plane processes and the kubelet, with their start times.

    Only haproxy's master process is included, because a configuration reload replaces its worker.
    """
    names = "etcd,kube-apiserver,kube-controller,kube-scheduler,haproxy,kubelet"
    found = machine.run("ps", "-C", names, "-o", "pid=,ppid=,lstart=,comm=").out.splitlines()
    numbers = {line.split()[0] for line in found}
    return "\n".join(line for line in found if line.split()[1] not in numbers)


def use(machine: Machine) -> None:
    """Exercise every component: create a Deployment, and read its logs through the API server."""
    machine.run(*KUBECTL, "apply", "-f", "-", stdin=DEPLOYMENT)
    machine.run(*KUBECTL, "rollout", "status", "--timeout", "180s", "deployment/late")
    machine.run(*KUBECTL, "logs", "deployment/late")
    machine.run(*KUBECTL, "delete", "deployment", "late")


def test_certificates_are_renewed_automatically_and_nothing_restarts(lab: Lab) -> None:
    cp = lab["cp-1"]
    cp.run("kubeboot", "init", "--config", "-", stdin=CONFIG)
    before, begin = processes(cp), time.monotonic()
    expire_soon(cp)
    renew_every_minute(cp)
    while time.monotonic() < begin + DURATION:
        time.sleep(60)
        cp.run(*KUBECTL, "get", "nodes")
    use(cp)
    assert processes(cp) == before
    leaves = [each for each in renewal.read_certificates(cp.host) if each.renewer == "timer"]
    assert len(leaves) == 14
    for leaf in leaves:
        found = pem.certificates(leaf.data)[0]
        assert found.not_valid_before_utc > build.utc_now() - datetime.timedelta(seconds=LIFE + 600), (
            leaf.name
        )
    cp.run("rm", "-r", *(f"/etc/systemd/system/{unit}.d" for unit in
                         (certificate_timer.SERVICE, certificate_timer.TIMER)))  # fmt: skip
    cp.run("systemctl", "daemon-reload")
    assert json.loads(cp.run("kubeboot", "init", "-o", "json").out.splitlines()[-1])["changed"] == 0
    assert processes(cp) == before
