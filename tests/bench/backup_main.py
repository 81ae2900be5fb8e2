"""Measure the duration and kubeboot's peak memory of a backup and of its restore on another machine."""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from kubeboot.operations.etcd import space
from tests.bench import machines
from tests.e2e.support.adoption import write_config
from tests.e2e.support.etcd import fill_command
from tests.e2e.support.harness import Lab
from tests.e2e.support.restoring import PASSPHRASE, destroy, write_inventory

LIMIT_MB = 200
QUOTA = {"extraArgs": [{"name": "quota-backend-bytes", "value": str(4 << 30)}]}


def main(argv: Sequence[str]) -> int:
    """Run the benchmark, and return 0 if all data is restored within the memory limit."""
    parser = argparse.ArgumentParser(prog="tests/bench/backup", description=__doc__)
    parser.add_argument("--mebibytes", type=int, default=2048, help="the data to add to etcd; default 2048")
    size = parser.parse_args(argv).mebibytes
    with machines.booted(1, "backup", control_planes=2) as booted, tempfile.TemporaryDirectory() as directory:
        place, lost, spare = Path(directory), booted["cp-1"], booted["cp-2"]
        lab = Lab(lost.lab, ())
        old, new = (write_inventory(lab, place / f"{m.name}.json", m.name, "worker-1") for m in (lost, spare))
        measure("up", "--config", write_config(place / "cluster.yaml", etcd=QUOTA), "-i", old)
        lost.run(*fill_command(lost.address, size))
        backup = measure("backup", "create", place / "large.backup", "-i", old)
        destroy(lab, lost.name)
        restore = measure("restore", place / "large.backup", "-i", new)
        count = f"{space.etcdctl(spare.address)}; e -w json get --prefix --keys-only --limit 1 /filler/"
        restored = json.loads(spare.run("sh", "-c", count)).get("count", 0)
    print(f"{restored} of {size} MiB were restored; the memory limit is {LIMIT_MB} MB")
    return int(restored != size or max(backup, restore) >= LIMIT_MB)


def measure(*argv: str | Path) -> float:
    """Run kubeboot on this computer, and return its peak resident set size in MB."""
    began, command = time.monotonic(), (sys.executable, "-m", "kubeboot", *argv)
    with subprocess.Popen(command, env=machines.workstation(**PASSPHRASE)) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise machines.Failed(f"kubeboot {argv[0]} failed")
    peak = usage.ru_maxrss * 1024 / 1e6
    print(f"{argv[0]}: {time.monotonic() - began:.0f} s, {peak:.0f} MB")
    return peak
