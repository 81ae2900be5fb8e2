"""Kubelet serving certificates on real machines: issued at join, renewed while running, and refused."""

from __future__ import annotations

import base64
import json
import time

import pytest

from kubeboot.components.kubelet.config import ADDRESS
from kubeboot.components.kubelet.serving import PORT
from kubeboot.pki import build, pem, profiles
from tests.e2e.support.harness import Lab, Machine, await_health, eventually, ill
from tests.e2e.support.kube import kubectl
from tests.e2e.support.on_machine import join_command

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1)]

CONFIG = b"""
apiVersion: kubeboot.io/v1alpha1
kind: Cluster
controllerManager: {extraArgs: [{name: cluster-signing-duration, value: 4m0s}]}
"""
"""With this duration, the kubelet requests its next certificate after three minutes."""
SERVER_LINK = "/var/lib/kubelet/pki/kubelet-server-current.pem"
PODS = """
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: everywhere}
spec:
  selector: {matchLabels: {app: everywhere}}
  template:
    metadata: {labels: {app: everywhere}}
    spec:
      tolerations: [{operator: Exists}]
      containers: [{name: httpd, image: httpd:2.4-alpine, imagePullPolicy: IfNotPresent}]
"""


def presented(cp: Machine, machine: Machine) -> str:
    """Return the fingerprint of a kubelet's certificate, verified against the cluster CA and its IP."""
    ask = (
        f"openssl s_client -connect {machine.address}:{PORT} -verify_ip {machine.address} "
        f"-verify_return_error -CAfile /etc/kubernetes/pki/ca.crt </dev/null 2>/dev/null"
        " | openssl x509 -noout -fingerprint"
    )
    return cp.run("sh", "-c", ask, check=False).out


def reached(cp: Machine) -> set[str]:
    """Run `kubectl logs` and `exec` on each test pod, and return the pods' Nodes."""
    listed = json.loads(kubectl(cp, "get", "pods", "-l", "app=everywhere", "-o", "json"))["items"]
    nodes = set()
    for pod in listed:
        name = pod["metadata"]["name"]
        kubectl(cp, "logs", name)
        assert "Apache" in kubectl(cp, "exec", name, "--", "httpd", "-v")
        nodes.add(pod["spec"]["nodeName"])
    return nodes


def test_a_joined_worker_has_a_certificate_within_seconds(lab: Lab, cp: Machine) -> None:
    cp.run("kubeboot", "init", "--config", "-", stdin=CONFIG)
    assert presented(cp, cp), "a control plane's is there before its kubelet"
    worker = lab["worker-1"]
    worker.run(*join_command(cp))
    began = time.monotonic()
    eventually("the worker's certificate", 60, lambda: presented(cp, worker))
    print(f"\nthe certificate was there {time.monotonic() - began:.1f} s after the join had ended")
    assert (
        "--kubelet-certificate-authority="
        in cp.run("cat", "/etc/kubernetes/manifests/kube-apiserver.yaml").out
    )
    assert ADDRESS in kubectl(cp, "get", "node", "worker-1", "-o", "jsonpath={.metadata.labels}")


def test_logs_and_exec_are_verified(lab: Lab, cp: Machine) -> None:
    cp.run("kubectl", "--kubeconfig", "/etc/kubernetes/admin.conf", "apply", "-f", "-", stdin=PODS.encode())
    kubectl(cp, "rollout", "status", "--timeout", "120s", "daemonset/everywhere")
    assert reached(cp) == {"cp-1", "worker-1"}
    await_health(cp, seconds=60)


def test_a_certificate_is_renewed_without_restarting_the_kubelet(lab: Lab, cp: Machine) -> None:
    worker = lab["worker-1"]
    before = presented(cp, worker)
    pid = worker.run("pidof", "kubelet").out
    eventually("another certificate", 300, lambda: presented(cp, worker) not in ("", before))
    assert reached(cp) == {"cp-1", "worker-1"}
    assert worker.run("pidof", "kubelet").out == pid


def test_a_request_for_the_api_servers_name_stays_pending_and_is_reported(lab: Lab, cp: Machine) -> None:
    profile = profiles.Profile("system:node:worker-1", ("system:nodes",), names=("worker-1", "kubernetes"))
    request = {
        "apiVersion": "certificates.k8s.io/v1",
        "kind": "CertificateSigningRequest",
        "metadata": {"name": "csr-greedy"},
        "spec": {
            "request": base64.b64encode(build.request(profile, build.new_key())).decode(),
            "signerName": "kubernetes.io/kubelet-serving",
            "usages": ["digital signature", "server auth"],
        },
    }
    as_kubelet = ("kubectl", "--kubeconfig", "/etc/kubernetes/kubelet.conf", "create", "-f", "-")
    lab["worker-1"].run(*as_kubelet, stdin=json.dumps(request).encode())
    reason = "kubernetes is the name of an API server"

    def status() -> str:
        return cp.run("kubeboot", "certs", "status", check=False).out

    eventually("the reason", 60, lambda: reason in status())
    found = json.loads(kubectl(cp, "get", "csr", "csr-greedy", "-o", "json"))
    assert "conditions" not in found["status"]
    assert any("KubeletRequest-worker-1" in line for line in ill(cp))
    kubectl(cp, "delete", "csr", "csr-greedy")


def test_an_address_that_differs_from_the_node_label_is_refused_until_the_label_is_removed(
    lab: Lab, cp: Machine
) -> None:
    worker = lab["worker-1"]
    kubectl(cp, "label", "--overwrite", "node", "worker-1", f"{ADDRESS}=192.0.2.9")
    worker.run("sh", "-c", f"rm $(readlink -f {SERVER_LINK}) {SERVER_LINK} && systemctl restart kubelet")
    eventually("the reason", 60, lambda: "192.0.2.9" in cp.run("kubeboot", "status", check=False).out)
    kubectl(cp, "label", "node", "worker-1", f"{ADDRESS}-")
    worker.run("systemctl", "restart", "kubelet")
    eventually("the certificate", 60, lambda: presented(cp, worker))
    assert pem.certificates(worker.run("cat", SERVER_LINK).out.encode())
