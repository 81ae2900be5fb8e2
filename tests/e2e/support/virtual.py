"""A cluster on the lab's virtual machine, where everything takes ten to fifty times as long."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Callable, Mapping
from typing import Any

from lablib.emulation import KUBEBOOT_SETTINGS

from tests.e2e.support import harness
from tests.e2e.support.harness import TOP, Lab, Machine
from tests.e2e.support.workstation import INVENTORY

SLOW = ("--timeout-scale", "10", "--ignore-preflight-errors", "EtcdDisk")
"""Under QEMU emulation, even a synced write takes a tenth of a second of CPU time."""
PATIENCE = 1800.0
_TIMEOUT = re.compile("timed out|timeout|deadline exceeded", re.IGNORECASE)
IMAGE = "httpd:2.4-alpine"
"""A web server with busybox."""
ASK = (
    (TOP / "kubeboot/kube/clients/dns.py").read_text()
    + """
server = socket.create_connection(("10.96.0.10", 53), 30)
print(*query_dns(server, "kubernetes.default.svc.cluster.local"))
"""
)


def init(vm: Machine) -> None:
    """Create a single-node cluster on the machine."""
    config = json.dumps({"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster", **KUBEBOOT_SETTINGS})
    vm.run("kubeboot", "init", "--single", "--config", "-", *SLOW, stdin=config.encode())


def from_workstation(lab: Lab, *argv: str) -> None:
    """Run kubeboot on the test host with the lab's inventory, and without a time limit."""
    command = (sys.executable, "-m", "kubeboot", *argv, "-i", str(INVENTORY))
    subprocess.run(command, env={**os.environ, "KUBEBOOT_LAB": lab.name, "PYTHONPATH": str(TOP)}, check=True)


def eventually(what: str, seconds: float, condition: Callable[[], object]) -> None:
    """Poll slowly, because each attempt takes CPU time from the emulated machine."""
    harness.eventually(what, seconds, condition, every=max(2, seconds / 120))


def dns(vm: Machine) -> str:
    """Resolve the `kubernetes` Service through the cluster DNS, without using the kubeboot command."""
    done = vm.run("python3", "-", stdin=ASK.encode(), check=False)
    return done.out.strip() or done.err.strip().rpartition("\n")[2]


def _kubectl(vm: Machine) -> tuple[str, ...]:
    """Return a command that bypasses haproxy, whose health checks can time out on this machine."""
    return ("kubectl", "--kubeconfig=/etc/kubernetes/admin.conf", f"--server=https://{vm.address}:6443")


def kubectl(vm: Machine, *argv: str) -> str:
    return vm.run(*_kubectl(vm), *argv).out


def create(vm: Machine, *objects: Mapping[str, Any]) -> None:
    """Create objects without validation: kubectl times out before this API server has built its OpenAPI."""
    text = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
    command = (*_kubectl(vm), "create", "--validate=false", "-f", "-")
    timed_out = False

    def attempt() -> bool:
        nonlocal timed_out
        done = vm.run(*command, stdin=text.encode(), check=False)
        if done.code == 0:
            return True
        lines = [line for line in done.err.splitlines() if line]
        # A write that timed out may still have been committed.
        errors = [line for line in lines if not (timed_out and "(AlreadyExists)" in line)]
        assert lines and all(map(_TIMEOUT.search, errors)), f"kubectl exited with {done.code}: {done.err}"
        timed_out = True
        return not errors

    eventually("the objects to be created", PATIENCE, attempt)


def container(name: str, script: str = "", **fields: object) -> dict[str, Any]:
    """Return a container that runs this shell script, or else the web server."""
    command = {"command": ["sh", "-c", script]} if script else {}
    return {"name": name, "image": IMAGE, "imagePullPolicy": "IfNotPresent", **command, **fields}


def pod(name: str, *containers: Mapping[str, Any], **fields: object) -> dict[str, Any]:
    """Return a pod with the label `is: NAME`."""
    metadata = {"name": name, "labels": {"is": name}}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": metadata,
        "spec": {"containers": containers, **fields},
    }


def start(vm: Machine, *pods: Mapping[str, Any]) -> None:
    """Create these pods, and wait until they are ready."""
    account = (*_kubectl(vm), "get", "serviceaccount", "default")
    eventually("the default ServiceAccount", PATIENCE, lambda: vm.run(*account, check=False).code == 0)
    create(vm, *pods)
    names = (f"pod/{each['metadata']['name']}" for each in pods)
    kubectl(vm, "wait", *names, "--for=condition=Ready", f"--timeout={PATIENCE:.0f}s")


def inside(vm: Machine, name: str, script: str, *options: str) -> str:
    """Run a shell script in a pod, and return its output and errors. A kubectl failure fails the test."""
    return kubectl(vm, "exec", name, *options, "--", "sh", "-c", f"({script}) 2>&1; true").strip()
