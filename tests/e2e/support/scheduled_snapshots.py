"""Configure and list the scheduled snapshots of a control plane, and provide a bucket for them."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from tests.e2e.support.harness import Machine
from tests.fakes import s3, tls

BUCKET = "/root/bucket"
CREDENTIALS = "/etc/kubeboot/s3-credentials"


def start_s3(machine: Machine) -> dict[str, str]:
    """Start an S3-compatible server on the machine, and return the settings for it."""
    identity = tls.issued(tls.authority("s3"), "server", "127.0.0.1")
    machine.put("/root/s3.pem", identity.certificate + identity.key)
    machine.put("/root/ca", tls.authority("s3").certificate)
    machine.put("/root/s3.py", Path(s3.__file__).read_bytes())
    machine.run("mkdir", BUCKET)
    machine.run("systemd-run", "--unit=s3", "python3", "/root/s3.py", "9000", BUCKET, "/root/s3.pem")
    return {"endpoint": "https://127.0.0.1:9000", "bucket": "etcd", "region": s3.REGION, "caFile": "/root/ca"}


def init(machine: Machine, **snapshots: object) -> None:
    config = {"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster", "etcd": {"snapshots": snapshots}}
    machine.run("kubeboot", "init", "--config", "-", stdin=json.dumps(config).encode())


def saved(machine: Machine) -> Any:
    return json.loads(machine.run("kubeboot", "etcd", "snapshot", "list", "-o", "json").out)["snapshots"]
