"""Scheduled snapshots on a real machine: created by the timer, uploaded to a server, and restored."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from kubeboot.components.etcd import snapshots
from tests.e2e.support.harness import Lab, Machine, eventually, ill
from tests.e2e.support.kube import configmaps, kubectl
from tests.fakes import s3, tls

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=1, workers=1)]

PORT = 19000
BUCKET = "/root/bucket"
KEY = "/etc/kubeboot/s3-credentials"
CONFIG = f"""\
apiVersion: kubeboot.io/v1alpha1
kind: Cluster
etcd:
  snapshots:
    schedule: SCHEDULE
    keep: 3
    s3: {{endpoint: "https://127.0.0.1:{PORT}", bucket: etcd, region: {s3.REGION}, caFile: /root/s3.crt}}
"""


def write(machine: Machine, path: str, data: bytes) -> None:
    machine.run("install", "-D", "-m", "600", "/dev/stdin", path, stdin=data)


def init(machine: Machine, schedule: str) -> None:
    write(machine, "/root/cluster.yaml", CONFIG.replace("SCHEDULE", f'"{schedule}"').encode())
    machine.run("kubeboot", "init", "--config", "/root/cluster.yaml")


def saved(machine: Machine) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = json.loads(
        machine.run("kubeboot", "etcd", "snapshot", "list", "-o", "json").out
    )["snapshots"]
    return found


@pytest.fixture(scope="module")
def server(cp: Machine) -> str:
    """Start an S3-compatible server on the machine, and a cluster that saves a snapshot every minute."""
    identity = tls.issued(tls.authority("s3"), "server", "127.0.0.1")
    write(cp, "/root/s3.pem", identity.certificate + identity.key)
    write(cp, "/root/s3.crt", tls.authority("s3").certificate)
    write(cp, "/root/s3.py", Path(s3.__file__).read_bytes())
    write(cp, KEY, s3.CREDENTIALS.encode())
    cp.run("mkdir", BUCKET)
    cp.run("systemd-run", "--unit=s3", "python3", "/root/s3.py", str(PORT), BUCKET, "/root/s3.pem")
    init(cp, "* * * * *")
    return BUCKET


def test_the_timer_creates_and_uploads_snapshots(cp: Machine, server: str) -> None:
    kubectl(cp, "create", "configmap", "kept")
    before = len(saved(cp))
    eventually(
        "two more snapshots", 400, lambda: saved(cp) and saved(cp)[0]["name"] > f"etcd-{before + 2:06}"
    )
    newest = saved(cp)[0]
    assert newest["revision"] > 100 and len(saved(cp)) <= 3
    cp.run("systemctl", "stop", snapshots.TIMER)
    eventually("the last one is copied", 120, lambda: settled(cp))
    for snapshot in saved(cp):
        copy = f"{server}/etcd_cp-1_{snapshot['name']}"
        cp.run("cmp", snapshot["path"], copy)
        assert cp.run("stat", "-c", "%a %U", snapshot["path"]).out == "600 root\n"
    log = cp.run("journalctl", "--unit", snapshots.SERVICE).out
    assert "uploaded" in log and s3.KEY not in log and s3.SECRET not in log


def settled(cp: Machine) -> bool:
    return cp.run("systemctl", "is-active", snapshots.SERVICE, check=False).out == "inactive\n"


def test_a_new_schedule_is_applied(cp: Machine, server: str) -> None:
    init(cp, "@yearly")
    assert "*-01-01" in cp.run("systemctl", "show", "-p", "TimersCalendar", snapshots.TIMER).out
    assert ill(cp) == []


def test_a_rejected_upload_is_reported_until_an_upload_succeeds(cp: Machine, server: str) -> None:
    write(cp, KEY, s3.CREDENTIALS.replace(s3.KEY, "OTHER").encode())
    done = cp.run("kubeboot", "etcd", "snapshot", "save", check=False)
    assert done.code == 1 and "403 InvalidAccessKeyId" in done.err and "is saved" in done.err
    assert "[ERROR EtcdSnapshot]" in "\n".join(ill(cp))
    assert "InvalidAccessKeyId" in cp.run("kubeboot", "status", check=False).out
    write(cp, KEY, s3.CREDENTIALS.encode())
    cp.run("kubeboot", "etcd", "snapshot", "save")
    assert ill(cp) == []


def test_the_latest_snapshot_is_restored(cp: Machine, server: str) -> None:
    kubectl(cp, "delete", "configmap", "kept")
    kubectl(cp, "create", "configmap", "later")
    cp.run("kubeboot", "etcd", "snapshot", "restore", "latest", "--yes")
    assert "configmap/kept" in configmaps(cp) and "configmap/later" not in configmaps(cp)
    cp.run("kubeboot", "etcd", "snapshot", "save")
    assert ill(cp) == []


def test_a_restore_keeps_a_node_that_joined_after_the_snapshot(lab: Lab, cp: Machine, server: str) -> None:
    """A kubelet registers only at startup, and its pods have addresses from its Node's pod CIDR."""
    join = cp.run("kubeboot", "token", "create", "--print-join-command").out.split()
    lab["worker-1"].run(*join)
    query = ("get", "node", "worker-1", "-o", "jsonpath={.metadata.uid} {.spec.podCIDR}")
    before = kubectl(cp, *query)
    cp.run("kubeboot", "etcd", "snapshot", "restore", "latest", "--yes")
    assert kubectl(cp, *query) == before
    kubectl(cp, "run", "web", "--image=httpd:2.4-alpine", "--image-pull-policy=IfNotPresent")
    kubectl(cp, "wait", "--for=condition=Ready", "pod/web", "--timeout=120s")
    kubectl(cp, "delete", "pod", "web", "--now")


def test_restored_secrets_are_readable_after_an_encryption_key_rotation(cp: Machine, server: str) -> None:
    kubectl(cp, "create", "secret", "generic", "db", "--from-literal=password=1")
    cp.run("kubeboot", "etcd", "snapshot", "save", "/root/before.db")
    cp.run("kubeboot", "certs", "rotate-ca", "encryption")
    kubectl(cp, "delete", "secret", "db")
    cp.run("kubeboot", "etcd", "snapshot", "restore", "/root/before.db", "--yes")
    assert kubectl(cp, "get", "secret", "db", "-o", "jsonpath={.data.password}") == "MQ=="


def test_reset_keeps_the_snapshots_and_prints_their_location(cp: Machine, server: str) -> None:
    done = cp.run("kubeboot", "reset", "--yes")
    assert "etcd snapshots remain in /var/lib/etcd-snapshots (3)" in done.err
    assert len(cp.run("ls", "-A", "/var/lib/etcd-snapshots").out.split()) == 3
    left = cp.run(
        "sh", "-c", "find /etc/systemd /usr/local/lib /var/lib/systemd /run -name '*etcd-snapshot*'"
    ).out
    assert left == ""
