"""Helpers for tests in which a copy of a cluster runs beside the original."""

from __future__ import annotations

import base64
import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

from tests.e2e.support.harness import Done, Lab, Machine, repeatedly
from tests.e2e.support.kube import kubectl
from tests.e2e.support.workstation import ANYBODY, kubeboot, variables

DRILL_KUBECTL = ("kubectl", "--kubeconfig=/etc/kubernetes/drill.conf")
_EXTENSIONS = """
apiVersion: v1
kind: Service
metadata: {name: extension}
spec: {selector: {run: web-worker-1}, ports: [{port: 443, targetPort: 80}]}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.metrics.example.org}
spec: {group: metrics.example.org, version: v1, groupPriorityMinimum: 1, versionPriority: 1,
  insecureSkipTLSVerify: true, service: {name: extension, namespace: default}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: extension}
webhooks:
- {name: check.example.org, clientConfig: {url: "https://ORIGINAL:6443/check"}, sideEffects: None,
   admissionReviewVersions: [v1], failurePolicy: Ignore,
   rules: [{apiGroups: ["*"], apiVersions: ["*"], resources: ["*"], operations: [CREATE]}]}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.org}
spec:
  group: example.org
  scope: Cluster
  names: {kind: Widget, plural: widgets}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}
  - {name: v2, served: true, storage: false, schema: {openAPIV3Schema: {type: object}}}
"""
_COUNTER = """
table inet sent {
    chain output {
        type filter hook output priority -300
        oifname != lo tcp sport != 22 counter drop
        oifname != lo meta l4proto { udp, vrrp } counter drop
    }
}
"""


@contextlib.contextmanager
def extensions(control_plane: Machine) -> Iterator[None]:
    """Provide an aggregated API and webhooks, through which any API server would contact this cluster."""
    control_plane.put(
        "/root/extensions.yaml", _EXTENSIONS.replace("ORIGINAL", control_plane.address).encode()
    )
    control_plane.put("/root/widget.yaml", b"apiVersion: example.org/v1\nkind: Widget\nmetadata: {name: one}")
    kubectl(control_plane, "apply", "-f", "/root/extensions.yaml")
    kubectl(control_plane, "wait", "--for=condition=Established", "crd/widgets.example.org")
    kubectl(control_plane, "create", "--validate=false", "-f", "/root/widget.yaml")
    webhook = {
        "conversionReviewVersions": ["v1"],
        "clientConfig": {"url": f"https://{control_plane.address}:6443"},
    }
    patch = json.dumps({"spec": {"conversion": {"strategy": "Webhook", "webhook": webhook}}})
    kubectl(control_plane, "patch", "crd/widgets.example.org", "--type=merge", "-p", patch)
    yield
    kubectl(control_plane, "delete", "-f", "/root/extensions.yaml")


@contextlib.contextmanager
def sending_nothing(machine: Machine) -> Iterator[None]:
    """Assert that the machine sends no TCP, UDP or VRRP packet to any other machine, except SSH replies."""
    machine.run("nft", "-f", "-", stdin=_COUNTER.encode())
    try:
        yield
        table = machine.run("nft", "list", "table", "inet", "sent").out
        assert table.count("counter packets 0 ") == 2, table
    finally:
        machine.run("nft", "delete", "table", "inet", "sent")


@contextlib.contextmanager
def losing_no_request(control_plane: Machine) -> Iterator[None]:
    """Assert that the cluster's API and its pod respond throughout. curl, unlike kubectl, never retries."""
    pod = kubectl(control_plane, "get", "pod", "web-worker-1", "-o", "jsonpath={.status.podIP}")
    api = f"https://{control_plane.address}:8443/api/v1/namespaces/kube-public/configmaps/cluster-info"
    curl = (
        "curl",
        "-fsS",
        "--fail-early",
        "--max-time",
        "15",
        "--cacert",
        "/etc/kubernetes/pki/ca.crt",
        api,
        pod,
    )
    results = []
    with repeatedly(lambda: results.append(control_plane.run(*curl, check=False)), 0.2):
        yield
    print(f"{2 * len(results)} requests to the original")
    assert len(results) > 10 and [done.err for done in results if done.code] == []


def down_from(lab: Lab, name: str, home: Path, code: int = 0) -> Done:
    """Run `down --from` for a machine, as a user who can log in to all machines."""
    way = variables(lab)[name]
    (home / ".ssh").mkdir(exist_ok=True)
    (home / ".ssh" / "config").write_text(ANYBODY.format(key=way["ansible_ssh_private_key_file"]))
    where = f"{way['ansible_user']}@{way['ansible_host']}:{way['ansible_port']}"
    return kubeboot(lab, "down", "--yes", "--from", where, inventory=None, home=home, code=code)


def damage_secret(drill: Machine, name: str) -> None:
    """Store a value that no key decrypts in the drill's etcd."""
    entry = {"key": f"/registry/secrets/{name}", "value": "k8s:enc:secretbox:v1:lost:data"}
    body = json.dumps({field: base64.b64encode(text.encode()).decode() for field, text in entry.items()})
    client = "/etc/kubernetes/pki/apiserver-etcd-client"
    tls = ("--cacert", "/etc/kubernetes/pki/etcd/ca.crt", "--cert", f"{client}.crt", "--key", f"{client}.key")
    drill.run("curl", "-fsS", *tls, "-d", body, "https://127.0.0.1:2379/v3/kv/put")
