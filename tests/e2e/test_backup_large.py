"""kubeboot streams a backup and a restore, so its memory does not grow with the database."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.e2e.support import adoption, restoring
from tests.e2e.support.harness import TOP, Lab
from tests.e2e.support.restoring import PASSPHRASE, write_inventory
from tests.e2e.support.workstation import kubeboot

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=2)]

DATABASE_MIB, LIMIT_MB = 2048, 200


def peak_memory(*argv: object) -> float:
    """Run kubeboot on the test host, and return its peak resident set size in MB."""
    command = (sys.executable, "-m", "kubeboot", *map(str, argv))
    with subprocess.Popen(command, env={**os.environ, **PASSPHRASE, "PYTHONPATH": str(TOP)}) as process:
        _, status, usage = os.wait4(process.pid, 0)
    assert status == 0
    return usage.ru_maxrss * 1024 / 1e6


def test_a_database_of_two_gibibytes_needs_little_memory(lab: Lab, tmp_path: Path) -> None:
    old, new = (write_inventory(lab, tmp_path / f"{name}.json", name) for name in ("cp-1", "cp-2"))
    quota = {"name": "quota-backend-bytes", "value": str(4 << 30)}
    config = adoption.write_config(tmp_path / "cluster.yaml", etcd={"extraArgs": [quota]})
    kubeboot(lab, "up", "--config", config, inventory=old)
    restoring.fill(lab["cp-1"], DATABASE_MIB)
    file = tmp_path / "large.backup"
    try:
        used = {"backup": peak_memory("backup", "create", file, "-i", old)}
        restoring.destroy(lab, "cp-1")
        used["restore"] = peak_memory("restore", file, "-i", new)
    finally:
        file.unlink(missing_ok=True)
    print(f"peak memory in MB: {used}")
    assert (
        restoring.etcdctl(lab["cp-2"], "get --prefix --keys-only --limit 1 /filler/")["count"] == DATABASE_MIB
    )
    assert max(used.values()) < LIMIT_MB
