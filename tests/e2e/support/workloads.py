"""Small workloads that show whether a new cluster works."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager

from tests.e2e.support.harness import (
    Machine,
)
from tests.e2e.support.kube import KUBECTL, apply, kubectl

IMAGE = ("--image=httpd:2.4-alpine", "--image-pull-policy=IfNotPresent")
WEB = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 4
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector: {matchLabels: {app: web}}
      containers:
        - {name: httpd, image: httpd:2.4-alpine, imagePullPolicy: IfNotPresent, ports: [{containerPort: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
"""


def run_pod(cp: Machine, name: str, *flags: str, **spec: object) -> str:
    """Try to create a web server pod with these fields in its spec, and return kubectl's output."""
    done = cp.run(
        *KUBECTL, "run", name, *IMAGE, f"--overrides={json.dumps({'spec': spec})}", *flags, check=False
    )
    return done.out + done.err


def await_pods(cp: Machine, *argv: str) -> None:
    kubectl(cp, "wait", "pods", *argv, "--for=condition=Ready", "--timeout=180s")


def reviewed_user(cp: Machine, token: str) -> str:
    """Return the user as whom this machine's own API server authenticates the token."""
    review = {
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenReview",
        "spec": {"token": token.strip()},
    }
    argv = (f"--server=https://{cp.address}:6443", "create", "-o", "json", "-f", "-")
    status = json.loads(kubectl(cp, *argv, stdin=json.dumps(review).encode()))["status"]
    assert status.get("authenticated"), status
    return str(status["user"]["username"])


@contextmanager
def policy(cp: Machine, spec: str, namespace: str = "shop") -> Iterator[None]:
    """Apply a NetworkPolicy during the block. `spec` contains its fields in YAML flow style."""
    kind = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\n"
    apply(cp, f"{kind}metadata: {{name: tried, namespace: {namespace}}}\nspec: {{{spec}}}\n")
    yield
    kubectl(cp, "delete", "networkpolicy", "-n", namespace, "tried")
