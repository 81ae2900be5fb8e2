"""The table of causes, on findings that the simulated clusters cannot produce."""

from __future__ import annotations

import random
import re

import pytest

from kubeboot.operations.doctor.causes import RULES, NeverCause
from kubeboot.operations.doctor.explanation import explain
from kubeboot.preflight.model import Finding

SERVING = "Certificate-etc-kubernetes-pki-apiserver.crt"


def error(name: str, host: str = "cp-1", about: str = "") -> Finding:
    return Finding(name, "", "", host=host, about=about)


def reported(*findings: Finding) -> list[str]:
    return [each.name for each in explain(findings, {}, reaches_api=False)]


@pytest.mark.parametrize(
    "chain",
    [
        f"{SERVING} APIServer Backend-a API DNS",
        f"Clock {SERVING} Certificate-etc-kubernetes-pki-etcd-server.crt Etcd APIServer API",
        "Certificate-etc-kubernetes-admin.conf APICredentials API",
        "Certificate-var-lib-kubelet-pki-kubelet-client-current.pem Unit-kubelet APICredentials API",
        "DiskSpace-var-lib-etcd Etcd APIServer API",
        "DiskSpace-var-lib DiskPressure-var-lib-kubelet DiskPressure-cp-1",
        "Swap Unit-kubelet NodeReady-cp-1 Pod-coredns-1 DNS Drift-dns/answers",
        "Drift-proxy/daemonset-kube-proxy Missing-DaemonSet-kube-proxy Drift-proxy/ready",
    ],
)
def test_only_the_start_of_a_chain_is_reported(chain: str) -> None:
    assert reported(*map(error, reversed(chain.split()))) == chain.split()[:1]


@pytest.mark.parametrize(
    "findings",
    [
        (NeverCause(SERVING, "expires in 3 days", "", host="cp-1"), error("APIServer")),
        (error("APIServer"), Finding("ExternalEtcd-a", "", "", "warning", "cp-1")),
        (error("NodeReady-w-1", about="w-1"), error("Pod-kube-proxy-a", about="w-2")),
        (error("Unit-kubelet"), error("Pod-coredns-1")),
        (error("DiskSpace-var-log"), error("Etcd")),
        (error("DiskPressure-var-lib-kubelet"), error("DiskPressure-var-lib-containerd")),
        (error("Drift-dns/service-kube-dns"), error("Missing-DaemonSet-kube-proxy")),
    ],
    ids=lambda findings: " ".join(each.name for each in findings),
)
def test_independent_faults_stay_separate(findings: tuple[Finding, ...]) -> None:
    assert reported(*findings) == [each.name for each in findings]


def test_a_missing_route_explains_only_the_traffic_to_its_node() -> None:
    unreachable = (error(f"PodUnreachable-{name}", about=name) for name in ("w-1", "w-2"))
    assert reported(*unreachable, error("Route-w-1")) == ["Route-w-1", "PodUnreachable-w-2"]


def test_no_finding_is_lost_or_repeated() -> None:
    patterns = {pattern for rule in RULES for pattern in f"{rule.causes} {rule.consequences}".split()}
    names = sorted({re.sub(r"\[(.).*?\]", r"\1", pattern) for pattern in patterns})
    candidates = [error(name, host, "cp-1") for name in names for host in ("cp-1", "cp-2")]
    for seed in range(20):
        findings = random.Random(seed).sample(candidates, 60)  # noqa: S311 - a seeded choice
        shown = [
            each for root in explain(findings, {}, reaches_api=False) for each in (root, *root.consequences)
        ]
        assert len(shown) == len(findings) and set(shown) == set(findings)
