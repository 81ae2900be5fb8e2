"""PodDisruptionBudgets that block a drain, and those that only appear to."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.support.harness import Lab, eventually
from tests.e2e.support.kube import KUBECTL
from tests.e2e.support.upgrading import make_old_cluster
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=2)]

DEPLOYMENT = """
apiVersion: apps/v1
kind: Deployment
metadata: {{name: {name}}}
spec:
  replicas: 2
  selector: {{matchLabels: {{app: {name}}}}}
  template:
    metadata: {{labels: {{app: {name}}}}}
    spec:
      containers:
        - {{name: main, image: httpd:2.4-alpine, imagePullPolicy: IfNotPresent, command: [{command}]}}
---
"""
BUDGET = """
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{name: {name}}}
spec: {{{rule}, selector: {{matchLabels: {{app: {app}}}}}}}
---
"""
LETS_BROKEN_PODS_GO = "minAvailable: 1, unhealthyPodEvictionPolicy: AlwaysAllow"
OBJECTS = (
    DEPLOYMENT.format(name="broken", command='"false"')
    + DEPLOYMENT.format(name="web", command="httpd-foreground")
    + BUDGET.format(
        name="broken", app="broken", rule="minAvailable: 1, unhealthyPodEvictionPolicy: AlwaysAllow"
    )
    + BUDGET.format(name="web-1", app="web", rule="maxUnavailable: 1")
    + BUDGET.format(name="web-2", app="web", rule="maxUnavailable: 1")
)


def test_a_pod_with_two_budgets_is_reported_before_a_machine_is_drained(lab: Lab, tmp_path: Path) -> None:
    make_old_cluster(lab, tmp_path)
    cp = lab["cp-1"]
    cp.run(*KUBECTL, "apply", "-f", "-", stdin=OBJECTS.encode())
    cp.run(*KUBECTL, "rollout", "status", "deployment/web", "--timeout=120s")
    restarts = "jsonpath={.items[*].status.containerStatuses[*].restartCount}"
    eventually(
        "the broken ones have failed",
        60,
        lambda: cp.run(*KUBECTL, "get", "pods", "-l", "app=broken", "-o", restarts).out.strip("0 "),
    )
    plan = kubeboot(lab, "upgrade", "plan", "1.37", code=10)
    said = plan.out + plan.err
    assert "(web-1 and web-2)" in said and "broken" not in said and "BlockedBudget" not in said
    node = cp.run(*KUBECTL, "get", "pods", "-l", "app=web", "-o", "jsonpath={.items[0].spec.nodeName}").out
    refused = cp.run("kubeboot", "node", "remove", node, check=False)
    assert refused.code != 0 and "web-1" in refused.err and "web-2" in refused.err, refused.err
    assert "SchedulingDisabled" not in cp.run(*KUBECTL, "get", "nodes").out
    cp.run(*KUBECTL, "delete", "pdb", "web-2")
    cp.run("kubeboot", "node", "remove", node)
    assert node not in cp.run(*KUBECTL, "get", "nodes", "-o", "name").out
