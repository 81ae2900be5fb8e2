"""The kubeboots of earlier commits, whose clusters must go on working, on the lab's machines."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

from lablib import build, cache, lock, machine_state

from tests.e2e.harness import TOP, Lab, Machine

OLDEST = "c72e09ad"
WITH_ADDONS = "60451dfb"
"""It added the records of upgrades, rotations, addons and snapshots."""
KUBEBOOT = ("python3", "/root/kubeboot.pyz")
CONFIG = "/root/cluster.yaml"
PATIENT = ("--timeout-scale", "3")
_BUNDLE = "one-version.tar"
HEAD = f"""
apiVersion: kubeboot.io/v1alpha1
kind: Cluster
artifacts: {{bundle: {machine_state.SHARE}/{_BUNDLE}}}
"""


def share_bundle(lab: Lab, locked: lock.Lock) -> None:
    """The bundle that HEAD names: the oldest kubeboot reads none with several Kubernetes versions."""
    os.link(build.build_of((locked,)), machine_state.directory(lab.name) / "share" / _BUNDLE)


def install(machine: Machine, commit: str, config: str) -> None:
    """The machine gets this commit's kubeboot, and CONFIG."""
    machine.run("sh", "-c", f"cat > {KUBEBOOT[-1]}", stdin=_package(commit).read_bytes())
    machine.run("sh", "-c", f"cat > {CONFIG}", stdin=config.encode())
    machine.run(*KUBEBOOT, "version")  # it unpacks itself


def make_cluster(cp: Machine, worker: Machine) -> None:
    """By the kubeboot and the configuration that each machine got."""
    cp.run(*KUBEBOOT, "init", "--config", CONFIG, *PATIENT)
    command = cp.run(*KUBEBOOT, "token", "create", "--print-join-command").out.split()
    worker.run(*KUBEBOOT, *command[command.index("join") :], "--config", CONFIG, *PATIENT)


def _package(commit: str) -> Path:
    """Its kubeboot.pyz, which is built once for all checkouts."""

    def make(into: Path) -> None:
        packed = subprocess.run(("git", "archive", commit), cwd=TOP, capture_output=True, check=False)
        assert packed.returncode == 0, f"commit {commit} is not in this clone: git fetch --unshallow"
        tree = into / "tree"
        tree.mkdir()
        subprocess.run(("tar", "-x", "-C", str(tree)), input=packed.stdout, check=True)
        subprocess.run((str(tree / ".ci/package"),), check=True, stdout=subprocess.DEVNULL)
        (tree / "dist/kubeboot.pyz").rename(into / "kubeboot.pyz")
        shutil.rmtree(tree)

    return cache.cached("earlier", commit, make) / "kubeboot.pyz"
