"""Helpers for the adoption tests: a workload, its clients, and the state that must not change."""

from __future__ import annotations

import itertools
import json
import os
import random
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import yaml

from tests.e2e.support.harness import TOP, Lab, Machine, eventually, ill, repeatedly
from tests.e2e.support.kube import KUBECTL, kubectl
from tests.e2e.support.traffic import using
from tests.e2e.support.workstation import INVENTORY, kubeboot

Event = Mapping[str, Any]
"""A line of `-o json` output, plus the `stage` and `machine` that the run has reached."""

WORKLOAD = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: %(name)s}
spec:
  replicas: %(replicas)d
  selector: {matchLabels: {app: %(name)s}}
  template:
    metadata: {labels: {app: %(name)s}}
    spec:
      tolerations: [{key: node-role.kubernetes.io/control-plane, effect: NoSchedule}]
      topologySpreadConstraints:
        - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway,
           labelSelector: {matchLabels: {app: %(name)s}}}
      containers:
        - name: web
          image: httpd:2.4-alpine
          imagePullPolicy: IfNotPresent
          lifecycle: {preStop: {exec: {command: [sleep, "5"]}}}
          readinessProbe: {httpGet: {port: 80}, timeoutSeconds: 5}
---
apiVersion: v1
kind: Service
metadata: {name: %(name)s}
spec: {type: NodePort, selector: {app: %(name)s}, ports: [{port: 80, nodePort: %(port)d}]}
"""
WEB_PORT = 30080
KINDS = "configmaps,secrets,services,serviceaccounts,clusterroles,clusterrolebindings,roles,rolebindings"
FILES = (
    "find /etc /usr/local /usr/lib/systemd/system/kubelet.service* /var/lib/kubelet/*.env"
    " /var/lib/kubelet/*.yaml* /opt/cni -type f -exec sha256sum {} + | sort -k2"
)


def deploy(cp: Machine, name: str = "web", replicas: int = 2, port: int = WEB_PORT) -> None:
    """Deploy a Service whose pods have a readiness probe with the default period."""
    text = WORKLOAD % {"name": name, "replicas": replicas, "port": port}
    kubectl(cp, "apply", "-f", "-", stdin=text.encode())
    kubectl(cp, "rollout", "status", f"deployment/{name}", "--timeout=180s")


@contextmanager
def without_failed_requests(machine: Machine, url: str = "") -> Iterator[None]:
    """Send twenty requests per second during the block, and assert that none fails.

    Each request uses a new connection. The default target is the `web` Service.
    """
    url = url or f"http://{machine.address}:{WEB_PORT}/"
    eventually(url, 60, lambda: machine.run("curl", "-sfm2", url, check=False).out)
    with using(machine, "web", url) as seen:
        yield
    print(f"{url}: {len(seen.good)} requests, {len(seen.failed)} failed")
    assert len(seen.good) > 100 and seen.failed == [], seen.failed


def started(cp: Machine) -> dict[str, str]:
    """Return the start time of each workload container, by pod name."""
    pods = json.loads(kubectl(cp, "get", "pods", "-o", "json"))["items"]
    return {
        pod["metadata"]["name"]: each["state"]["running"]["startedAt"]
        for pod in pods
        for each in pod["status"]["containerStatuses"]
    }


def files(lab: Lab) -> set[str]:
    """Return the machine name and checksum of each file that is relevant to the cluster."""
    return {
        f"{each.name} {line}"
        for each in lab.machines
        for line in each.run("sh", "-c", FILES).out.splitlines()
    }


def preview(lab: Lab, *more: str, inventory: Path = INVENTORY) -> dict[str, Any]:
    """Return the JSON result of `adopt --dry-run`."""
    shown = kubeboot(lab, "adopt", "--dry-run", "-o", "json", *more, inventory=inventory).out
    found: dict[str, Any] = json.loads(shown.splitlines()[-1])
    print(yaml.safe_dump({name: found[name] for name in ("configuration", "findings")}))
    return found


def errors(plan: dict[str, Any]) -> set[tuple[str, str]]:
    """Return the name and machine of each finding that blocks an adoption."""
    return {(each["name"], each["host"]) for each in plan["findings"] if each["level"] == "error"}


def copy_resolv_conf(adopted: Machine, new: Machine) -> None:
    """Give a new machine the kubelets' `resolvConf`, which neither the cluster nor its backup contains."""
    path = "/etc/bench-resolv.conf"
    new.put(path, adopted.run("cat", path).out.encode())


def write_config(path: Path, **fields: object) -> str:
    """Write a Cluster file with these fields and return its path."""
    path.write_text(yaml.safe_dump({"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster", **fields}))
    return str(path)


def edit(machine: Machine, path: str, old: str, new: str) -> None:
    """Replace a string in a file atomically."""
    text = machine.run("cat", path).out
    assert old in text, text
    replace = (
        f"cat >/etc/kubernetes/edited && chmod 600 /etc/kubernetes/edited && mv /etc/kubernetes/edited {path}"
    )
    machine.run("sh", "-c", replace, stdin=text.replace(old, new, 1).encode())


def decide_vxlan(lab: Lab, place: Path, *, is_restricted: bool, inventory: Path = INVENTORY) -> None:
    """Take the decision for which `up` fails last in a cluster that keeps its own pod network."""
    assert "restrictVxlan" in kubeboot(lab, "plan", inventory=inventory, code=10).err
    config = write_config(place / "vxlan.yaml", networking={"restrictVxlan": is_restricted})
    kubeboot(lab, "up", "--config", config, inventory=inventory)


def require_nothing_left(lab: Lab, *names: str, inventory: Path = INVENTORY) -> None:
    """Assert that `plan` and a second `adopt` have nothing to do, and that doctor finds no problems."""
    kubeboot(lab, "plan", inventory=inventory)
    assert "already been adopted" in kubeboot(lab, "adopt", inventory=inventory).err
    assert {name: ill(lab[name]) for name in names} == {name: [] for name in names}


def without(lab: Lab, directory: Path, *names: str) -> Path:
    """Write a copy of the lab's inventory without these machines, and return its path."""
    listed = json.loads(
        subprocess.check_output((INVENTORY, "--list"), env={**os.environ, "KUBEBOOT_LAB": lab.name})
    )
    variables = listed.pop("_meta")["hostvars"]
    groups = {
        group: {"hosts": {name: variables[name] for name in entry["hosts"] if name not in names}}
        for group, entry in listed.items()
        if "hosts" in entry
    }
    path = directory / "hosts.yaml"
    path.write_text(yaml.safe_dump({"all": {"vars": listed["all"]["vars"], "children": groups}}))
    return path


def adopt_until(lab: Lab, is_time: Callable[[Event], bool], *more: str, inventory: Path, home: Path) -> bool:
    """Run `adopt` with this home directory, and kill it at the first event that matches `is_time`.

    Return True if the command finished without being killed.
    """
    home.mkdir(exist_ok=True)
    command = (sys.executable, "-m", "kubeboot", "adopt", "-i", str(inventory), "-o", "json", *more)
    environment = {**os.environ, "KUBEBOOT_LAB": lab.name, "PYTHONPATH": str(TOP), "HOME": str(home)}
    stages: dict[str, str] = {}
    said: list[str] = []
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as running:
        for line in running.stdout or ():
            said.append(line)
            event = json.loads(line)
            if event["kind"] == "HostStage":
                stages = {"stage": event["stage"], "machine": event["host"]}
            if is_time({**event, **stages}):
                running.kill()
                print(f"killed at {stages} {event.get('step', '')}")
                return False
    assert running.returncode == 0, "".join(said[-30:])
    return True


def manifests(lab: Lab) -> dict[str, str]:
    """Return the static pod manifests of all machines, without their certificate and key digests."""
    script = "cd /etc/kubernetes/manifests && grep -v kubeboot.io/inputs *.yaml"
    return {each.name: each.run("sh", "-c", script, check=False).out for each in lab.machines}


def objects(cp: Machine) -> set[str]:
    """Return the name and resource version of each object of the kinds that an adoption changes."""
    columns = "custom-columns=:kind,:metadata.name,:metadata.resourceVersion"
    return set(kubectl(cp, "get", KINDS, "-A", "-o", columns).splitlines())


def await_api_servers(*planes: Machine) -> None:
    """Wait until the API servers on these machines, and all Nodes, are ready."""
    probe = ("curl", "-skm5", "https://127.0.0.1:6443/readyz")
    eventually("API servers", 300, lambda: all(each.run(*probe, check=False).out == "ok" for each in planes))
    kubectl(planes[0], "wait", "--for=condition=Ready", "nodes", "--all", "--timeout=180s")


@contextmanager
def reaching_kubelets(machine: Machine) -> Iterator[None]:
    """Run `kubectl logs` and `exec` during the block, and assert that only a kubelet's restart stops them."""
    failed: list[str] = []
    verbs = itertools.cycle((("logs", "deployment/web"), ("exec", "deployment/web", "--", "sleep", "0")))

    def ask() -> None:
        if (done := machine.run(*KUBECTL, *next(verbs), check=False)).code:
            failed.append(done.err)

    with repeatedly(ask, 3.0):
        yield
    assert len(failed) <= 4 and not any(word in str(failed) for word in ("orbidden", "tls", "x509")), failed


class KillPoints:
    """Selects the first change of each stage, and five random changes, across repeated runs."""

    def __init__(self, seed: int) -> None:
        self.drawn = random.Random(seed).sample(range(1, 100), 5)  # noqa: S311
        self.stages: set[str] = set()
        self.changes = 0

    def is_time(self, event: Event) -> bool:
        if event["kind"] != "StepEvent" or event["state"] != "changed":
            return False
        is_first = event["stage"] not in self.stages
        self.stages.add(event["stage"])
        self.changes += 1
        return is_first or self.changes in self.drawn
