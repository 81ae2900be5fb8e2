"""Send continuous requests to a Service and to the API."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.support.harness import Lab, Machine, eventually
from tests.e2e.support.kube import KUBECTL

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
def using(machine: Machine, *how: str, network_of: str = "") -> Iterator[Seen]:
    """Run `cluster_user.py` on a machine during the block. The result is complete after the block.

    `network_of`: the process whose network namespace it uses, such as a pod's.
    """
    seen, unit, output = Seen(), f"cluster-user-{how[0]}", f"/run/cluster-user-{how[0]}.json"
    machine.run("tee", "/run/cluster_user.py", stdin=Path(__file__).with_name("cluster_user.py").read_bytes())
    to_file = ("--property", f"StandardOutput=truncate:{output}")
    enter = ("nsenter", "--target", network_of, "--net") if network_of else ()
    machine.run("systemd-run", "--unit", unit, *to_file, *enter, "python3", "/run/cluster_user.py", *how)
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
    url = f"http://{lab['worker-1'].address}:30080/"
    user = next((machine for machine in lab.machines if machine.name == "worker-2"), cp)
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
