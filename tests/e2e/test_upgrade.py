"""Upgrade real machines to the next Kubernetes minor version and roll back, while the cluster is in use."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e.harness import Lab, Machine, eventually
from tests.e2e.test_up import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=3, workers=2)]

OLD, NEW = "v1.36.8", "v1.37.3"
KUBECTL = ("kubectl", "--kubeconfig", "/etc/kubernetes/admin.conf")
WEB = """\
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 30
      topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway,
         labelSelector: {matchLabels: {app: web}}}
      tolerations: [{operator: Exists, effect: NoSchedule, key: node-role.kubernetes.io/control-plane}]
      containers:
      - name: web
        image: docker.io/library/httpd:2.4-alpine
        imagePullPolicy: IfNotPresent
        lifecycle: {preStop: {exec: {command: [sleep, "8"]}}}
        readinessProbe: {httpGet: {path: /, port: 80}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: NodePort
  selector: {app: web}
  ports: [{port: 80, nodePort: 30080}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec: {minAvailable: 2, selector: {matchLabels: {app: web}}}
"""


@dataclasses.dataclass
class Seen:
    """A client's observations. `good`: the numbers of the successful requests. `gap`: the longest pause."""

    good: list[int] = dataclasses.field(default_factory=list)
    failed: list[str] = dataclasses.field(default_factory=list)
    gap: float = 0.0
    gap_ended: str = ""


@contextmanager
def using(machine: Machine, *how: str) -> Iterator[Seen]:
    """Run `cluster_user.py` on a machine during the block. The result is complete after the block."""
    seen, unit, output = Seen(), f"cluster-user-{how[0]}", f"/run/cluster-user-{how[0]}.json"
    machine.run("tee", "/run/cluster_user.py", stdin=Path(__file__).with_name("cluster_user.py").read_bytes())
    to_file = ("--property", f"StandardOutput=truncate:{output}")
    machine.run("systemd-run", "--unit", unit, *to_file, "python3", "/run/cluster_user.py", *how)
    try:
        yield seen
    finally:
        machine.run("systemctl", "stop", unit)
        for name, value in json.loads(machine.run("cat", output).out).items():
            setattr(seen, name, value)


@contextmanager
def in_use(lab: Lab, *api_server: str) -> Iterator[tuple[Seen, Seen]]:
    """Send external requests to a Service, and write through the API, during the block.

    `api_server`: the API server's address and port, if not those of the local load balancer.
    """
    cp = lab["cp-1"]
    cp.run(*KUBECTL, "apply", "-f", "-", stdin=WEB.encode())
    cp.run(*KUBECTL, "rollout", "status", "deployment/web", "--timeout=120s")
    url, user = f"http://{lab['worker-1'].address}:30080/", lab["worker-2"]
    eventually("the Service", 30, lambda: user.run("curl", "-sfm1", url, check=False).out)
    with using(user, "web", url) as web, using(cp, "api", *api_server) as api:
        yield web, api
    for name, seen in (("Service", web), ("API", api)):
        print(f"{name}: {len(seen.good)} good, {len(seen.failed)} failed {seen.failed[-5:]}")
        print(f"{name}: longest gap {seen.gap:.1f} s, ended {seen.gap_ended}")


def delete_written(machine: Machine) -> None:
    """Delete the API client's ConfigMaps. One request may time out before it has deleted thousands."""
    argv = (*KUBECTL, "delete", "--raw", "/api/v1/namespaces/default/configmaps?labelSelector=by%3Duser")
    eventually("the deletion of the ConfigMaps", 600, lambda: machine.run(*argv, check=False).code == 0)


def versions(lab: Lab) -> dict[str, str]:
    found = json.loads(lab["cp-1"].run(*KUBECTL, "get", "nodes", "-o", "json").out)["items"]
    return {node["metadata"]["name"]: node["status"]["nodeInfo"]["kubeletVersion"] for node in found}


def images(lab: Lab) -> set[str]:
    """Return the image tags of the control plane pods."""
    argv = (*KUBECTL, "get", "pods", "-n", "kube-system", "-l", "tier=control-plane", "-o", "json")
    pods = json.loads(lab["cp-1"].run(*argv).out)["items"]
    return {pod["spec"]["containers"][0]["image"].rpartition(":")[2] for pod in pods}


def make_old_cluster(lab: Lab, directory: Path) -> None:
    """Create a cluster of the previous minor version from all lab machines."""
    config = directory / "old.yaml"
    config.write_text(f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\nkubernetesVersion: {OLD}\n")
    kubeboot(lab, "up", "--config", str(config))
    assert set(versions(lab).values()) == {OLD}


def test_up_creates_a_cluster_of_the_previous_minor_version(lab: Lab, tmp_path: Path) -> None:
    make_old_cluster(lab, tmp_path)


def test_the_cluster_is_upgraded_without_a_failed_request(lab: Lab) -> None:
    plan = kubeboot(lab, "upgrade", "plan", code=10, before=2)
    assert NEW in plan.out and "etcd" in plan.out
    with in_use(lab) as (web, api):
        kubeboot(lab, "upgrade", "apply", "1.37", before=2)
    assert set(versions(lab).values()) == {NEW} and images(lab) >= {NEW, "3.7.3-0"}
    assert OLD not in images(lab)
    stored = lab["cp-1"].run(*KUBECTL, "get", "configmaps", "-l", "by=user", "-o", "name").out.split()
    assert {f"configmap/written-{number}" for number in api.good} <= {*stored}
    assert len(web.good) > 100 and web.failed == []
    assert api.gap < 5
    kubeboot(lab, "upgrade", "plan", code=0, before=2)
    kubeboot(lab, "plan")


def test_abort_rolls_back_the_upgrade(lab: Lab) -> None:
    kubeboot(lab, "upgrade", "abort", before=2)
    assert set(versions(lab).values()) == {OLD}
    assert OLD in images(lab) and NEW not in images(lab)
