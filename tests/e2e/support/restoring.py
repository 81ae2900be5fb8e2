"""Helpers for the tests of backup and restore on lab machines."""

from __future__ import annotations

import base64
import json
import subprocess
from pathlib import Path

import pyrage

from tests.e2e.support import debian_packages
from tests.e2e.support.harness import LAB, Lab, Machine, eventually
from tests.e2e.support.kube import kubectl

PASSPHRASE = {"KUBEBOOT_PASSPHRASE": "correct horse battery staple"}
_GROUPS = {"cp": "kube_control_plane", "worker": "kube_node", "etcd": "etcd"}


def write_inventory(lab: Lab, path: Path, *machines: str) -> Path:
    """Write an inventory of some lab machines. `cp-1=cp-4` gives the machine cp-4 the name cp-1."""
    listed = json.loads(subprocess.check_output((LAB, "inventory", "--name", lab.name, "--list")))
    groups = {"all": listed["all"]}
    for text in machines:
        name, _, machine = text.partition("=")
        hosts = groups.setdefault(_GROUPS[name.partition("-")[0]], {"hosts": {}})["hosts"]
        hosts[name] = listed["_meta"]["hostvars"][machine or name]
    path.write_text(json.dumps(groups))
    return path


def destroy(lab: Lab, *names: str) -> None:
    subprocess.run(("docker", "kill", *(f"kubeboot-{lab.name}-{name}" for name in names)), check=True)


def add_workloads(control_plane: Machine, *workers: str) -> None:
    """Create a Secret, and a pod on each worker."""
    kubectl(control_plane, "create", "secret", "generic", "db", "--from-literal=password=1")
    for name in workers:
        placement = json.dumps({"spec": {"nodeName": name}})
        kubectl(control_plane, "run", f"web-{name}", "--image=httpd:2.4-alpine", f"--overrides={placement}")
    kubectl(control_plane, "wait", "--for=condition=Ready", "pods", "--all", "--timeout=180s")


def web_servers(worker: Machine) -> str:
    """Return the PID of the main process of the worker's pod."""
    return worker.run("pgrep", "--oldest", "apache2|httpd").out


def check_cluster(control_plane: Machine, *nodes: str) -> None:
    """Assert that exactly these Nodes exist, the Secret is readable, and the pods respond at their IPs."""
    assert kubectl(control_plane, "get", "nodes", "-o", "jsonpath={.items[*].metadata.name}").split() == [
        *nodes
    ]
    assert kubectl(control_plane, "get", "secret", "db", "-o", "jsonpath={.data.password}") == "MQ=="
    pods = json.loads(kubectl(control_plane, "get", "pods", "-o", "json"))["items"]
    assert {pod["status"]["containerStatuses"][0]["restartCount"] for pod in pods} == {0}
    curl = ("curl", "--fail-early", "--max-time", "2", *(pod["status"]["podIP"] for pod in pods))
    eventually("the pods answer", 120, lambda: control_plane.run(*curl, check=False).code == 0)


def install_age(place: Path, *machines: Machine) -> None:
    """Install age. The machines have no package lists, so the test host downloads the package."""
    debian_packages.download(place, "age")
    for machine in machines:
        machine.put("/root/age.deb", next(place.glob("age_*.deb")).read_bytes())
        machine.run("dpkg", "--install", "/root/age.deb")


def download(machine: Machine, path: str) -> bytes:
    return base64.b64decode(machine.run("base64", path).out)


def restore_scheduled_snapshot(cp: Machine) -> None:
    """Run the timer's service, and assert that a restore of its snapshot discards a later change."""
    cp.run("systemctl", "start", "kubeboot-etcd-snapshot.service")
    snapshot = max(cp.run("find", "/var/lib/etcd-snapshots", "-name", "etcd-0*.db").out.split())
    kubectl(cp, "create", "configmap", "later")
    cp.run("kubeboot", "etcd", "snapshot", "restore", snapshot, "--yes")
    assert "later" not in kubectl(cp, "get", "configmaps")


def write_keys(place: Path, **etcd: object) -> tuple[Path, Path]:
    """Write a configuration with a new age recipient, and its identity file. Return both paths."""
    identity = pyrage.x25519.Identity.generate()
    snapshots = {"recipients": [str(identity.to_public())], "command": 'cp "$1" /root/copied'}
    config = {
        "apiVersion": "kubeboot.io/v1alpha1",
        "kind": "Cluster",
        "etcd": {"snapshots": snapshots, **etcd},
    }
    (place / "cluster.yaml").write_text(json.dumps(config))
    (place / "key.txt").write_text(f"{identity}\n")
    return place / "cluster.yaml", place / "key.txt"
