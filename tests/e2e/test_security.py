"""Audit a new cluster, and audit it again after `init` switches it to the hardened profile."""

from __future__ import annotations

import json

import pytest

from kubeboot.components.kubelet.serving import PORT
from kubeboot.pki import build, pem, profiles
from tests.e2e.support import bare, benchmark
from tests.e2e.support.harness import Lab, Machine, eventually, ill
from tests.e2e.support.kube import ADMIN, kubectl
from tests.e2e.support.on_machine import join_command

pytestmark = [pytest.mark.cluster, pytest.mark.machines(workers=1)]

OPEN = {"1.1.12"}
"""The checks that are expected to fail. docs/security.md explains why."""
PUBLIC = (
    "/livez",
    "/readyz",
    "/healthz",
    "/api/v1/namespaces/kube-public/configmaps/cluster-info",
)
PKI = "/etc/kubernetes/pki"
AUDIT_LOG = "/var/log/kubernetes/audit/audit.log"
POD = """
apiVersion: v1
kind: Pod
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  hostPID: {host_pid}
  containers:
    - {{name: httpd, image: httpd:2.4-alpine, imagePullPolicy: IfNotPresent}}
"""


@pytest.fixture(scope="module")
def company(cp: Machine) -> build.KeyPair:
    """Return a company root CA, and install a cluster CA signed by it, as in docs/certificates.md."""
    now, keys = build.utc_now(), [build.new_key() for _ in range(2)]
    root, own = (
        build.KeyPair(build.authority(name, key, days=3650, at=now), pem.encode_key(key))
        for name, key in zip(("Example Root", "Example Kubernetes"), keys, strict=True)
    )
    put(cp, f"{PKI}/ca.crt", build.cross_signed(own.certificate, root, at=now) + root.certificate)
    put(cp, f"{PKI}/ca.key", own.key)
    return root


def put(machine: Machine, path: str, data: bytes) -> None:
    machine.run("install", "-D", "-m", "600", "/dev/stdin", path, stdin=data)


def count(lab: Lab) -> set[str]:
    """Print how many checks pass, and return those that fail."""
    failed = benchmark.failed(lab["cp-1"], lab["worker-1"])
    total = len(benchmark.SCORED)
    print(f"\nCIS benchmark 1.12: {total - len(failed)} of {total} scored checks pass, not {sorted(failed)}")
    return failed


def apply(cp: Machine, name: str, *, host_pid: bool = False, namespace: str = "default") -> str:
    """Apply a pod and return kubectl's output."""
    text = POD.format(name=name, host_pid=json.dumps(host_pid), namespace=namespace)
    done = cp.run("kubectl", "--kubeconfig", ADMIN, "apply", "-f", "-", stdin=text.encode(), check=False)
    return done.out + done.err


def is_running(cp: Machine, name: str) -> bool:
    return kubectl(cp, "get", "pod", name, "-o", "jsonpath={.status.phase}") == "Running"


def test_a_new_cluster_passes_the_cis_benchmark(lab: Lab, cp: Machine, company: build.KeyPair) -> None:
    cp.run("kubeboot", "init")
    lab["worker-1"].run(*join_command(cp))
    assert count(lab) == OPEN


def test_anonymous_requests_reach_only_health_and_discovery(cp: Machine) -> None:
    def status(path: str) -> str:
        return cp.run("curl", "-sko", "/dev/null", "-w", "%{http_code}", f"https://127.0.0.1:6443{path}").out

    assert {path: status(path) for path in PUBLIC} == dict.fromkeys(PUBLIC, "200")
    assert {status(path) for path in ("/version", "/api", "/metrics", "/openapi/v2")} == {"401"}


def test_client_certificates_from_the_company_root_ca_are_refused(
    cp: Machine, company: build.KeyPair
) -> None:
    client = bare.issue(company, profiles.Profile("another-department", ("system:masters",)))
    put(cp, "/root/client.pem", client.certificate + client.key)
    for url in (f"https://{cp.address}:6443/api/v1/nodes", f"https://{cp.address}:{PORT}/pods"):
        argv = ("--cacert", f"{PKI}/ca.crt", "--cert", "/root/client.pem", "-w", "%{http_code}", url)
        assert cp.run("curl", "-so", "/dev/null", *argv).out == "401", url


def test_the_audit_log_records_access_to_a_secret_but_not_its_content(cp: Machine) -> None:
    kubectl(cp, "create", "secret", "generic", "canary", "--from-literal=word=c4n4ry")
    kubectl(cp, "get", "secret", "canary")
    log = cp.run("cat", AUDIT_LOG).out
    verbs = {entry["verb"] for entry in map(json.loads, log.splitlines()) if _is_canary(entry)}
    assert verbs == {"create", "get"}
    assert "c4n4ry" not in log and "YzRuNHJ5" not in log
    assert cp.run("stat", "-c", "%a", AUDIT_LOG).out.strip() == "600"


def _is_canary(entry: dict[str, dict[str, str]]) -> bool:
    return entry.get("objectRef", {}).get("name") == "canary"


def test_a_pod_that_violates_baseline_runs_with_a_warning(cp: Machine) -> None:
    said = apply(cp, "curious", host_pid=True)
    assert "would violate PodSecurity" in said and "pod/curious created" in said
    assert "Warning" not in apply(cp, "ordinary")
    eventually("both pods to run", 120, lambda: is_running(cp, "curious") and is_running(cp, "ordinary"))


def test_the_cluster_moves_to_the_hardened_profile(lab: Lab, cp: Machine) -> None:
    plan = cp.run("kubeboot", "init", "--profile", "hardened", "--dry-run").out
    assert "control-plane/admission-config" in plan and "control-plane/kube-apiserver" in plan
    cp.run("kubeboot", "init", "--profile", "hardened")
    lab["worker-1"].run(*join_command(cp))
    assert count(lab) == OPEN
    assert cp.run("kubeboot", "init", "--dry-run").out.count("\n  ~") == 0
    assert ill(cp) == []


def test_the_hardened_profile_rejects_baseline_violations_and_runs_other_pods(cp: Machine) -> None:
    said = apply(cp, "nosy", host_pid=True)
    assert "violates PodSecurity" in said and "created" not in said
    assert "created" in apply(cp, "nosy", host_pid=True, namespace="kube-system")
    apply(cp, "polite")
    eventually("the pod to run", 120, lambda: is_running(cp, "polite"))
    assert is_running(cp, "curious"), "a pod from before stays"
