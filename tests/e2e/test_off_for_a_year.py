"""A cluster that was off for over a year: all its certificates have expired when it starts again."""

from __future__ import annotations

import datetime
import subprocess

import pytest

from kubeboot.actions import renew_certificates
from kubeboot.components.credentials import renewal
from kubeboot.components.kubelet import certificate as kubelet_certificate
from kubeboot.engine.step import Target
from kubeboot.engine.values import Secret, Values
from kubeboot.kube.clients.api import NoApi
from kubeboot.pki import build, inspect, pem
from tests.e2e.support.harness import Lab, Machine, await_health, eventually
from tests.e2e.support.kube import ADMIN, kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.power import answers

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1)]

SIGNED = datetime.timedelta(days=400)
"""The age of the certificates, which are valid for one year."""


def expire(machine: Machine, authority: build.KeyPair) -> None:
    """Reissue all certificates of the machine as if they had been signed SIGNED ago."""
    host, now = machine.host, build.utc_now()
    signers = renew_certificates.read_signers(host, None)
    for certificate in renewal.read_certificates(host):
        if certificate.renewer == "timer":
            step = renewal.RenewCertificate(
                id="old", title="", on=machine.name, certificate=certificate,
                signer=Secret(signers[certificate.signer]), days=365, since=now, clock=lambda: now - SIGNED,
            )  # fmt: skip
            step.apply(Target(host, NoApi()), Values())
    stored = host.read(kubelet_certificate.CURRENT_LINK) or b""
    names = tuple(inspect.alternative_names(pem.certificates(stored)[0]))
    key = stored[stored.index(b"-----BEGIN", stored.index(b"-----END")) :]
    path = machine.run("readlink", "-f", kubelet_certificate.CURRENT_LINK).out.strip()
    host.write(path, build.with_names(stored, names, authority, at=now - SIGNED) + key, 0o600)


def ready(cp: Machine) -> set[str]:
    """Return the Ready Nodes, or an empty set while the API is unavailable."""
    path = '{range .items[*]}{.metadata.name}={.status.conditions[?(@.type=="Ready")].status} {end}'
    done = cp.run("kubectl", "--kubeconfig", ADMIN, "get", "nodes", "-o", f"jsonpath={path}", check=False)
    return {name for name, _, state in (word.partition("=") for word in done.out.split()) if state == "True"}


def test_the_control_plane_recovers_automatically_and_a_worker_joins_again(lab: Lab) -> None:
    cp, worker = lab["cp-1"], lab["worker-1"]
    cp.run("kubeboot", "init")
    worker.run(*join_command(cp))
    kubectl(cp, "create", "configmap", "kept")
    pki = "/etc/kubernetes/pki"
    authority = build.KeyPair(*(cp.host.read(f"{pki}/ca.{suffix}") or b"" for suffix in ("crt", "key")))
    for machine in lab.machines:
        expire(machine, authority)
    containers = tuple(f"kubeboot-{lab.name}-{machine.name}" for machine in lab.machines)
    subprocess.run(("docker", "restart", "-t", "1", *containers), check=True, stdout=subprocess.DEVNULL)
    for machine in lab.machines:
        eventually(f"{machine.name} answers", 60, lambda machine=machine: answers(machine))
    for command, text in (("status", "-36 "), ("doctor", "expired")):
        said = cp.run("kubeboot", command, check=False)
        print(f"kubeboot {command}: {said.code}\n{said.out}\n{said.err}")
        assert text in said.out
    took = eventually("cp-1 is Ready", 900, lambda: "cp-1" in ready(cp))
    print(f"cp-1 is Ready {took:.0f} s after the boot, with no command")
    assert "configmap/kept" in kubectl(cp, "get", "configmaps", "-o", "name")
    told = worker.run("kubeboot", "doctor", check=False)
    print(told.out, told.err)
    assert "token create --print-join-command" in told.out + told.err
    worker.run(*join_command(cp))
    eventually("both are Ready", 120, lambda: ready(cp) == {"cp-1", "worker-1"})
    for machine in lab.machines:
        await_health(machine)
