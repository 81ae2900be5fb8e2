"""Create a cluster of the previous minor version, and watch its upgrade."""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.support import (
    adoption,
)
from tests.e2e.support.harness import Lab, Machine, await_health
from tests.e2e.support.kube import (
    apply,
    configmaps,
    images,
    kubectl,
    versions,
)
from tests.e2e.support.traffic import WEB, Seen, delete_written, using
from tests.e2e.support.workstation import INVENTORY, kubeboot, running_until

OLD, NEW = "v1.36.8", "v1.37.3"
BREAK_NEW_SCHEDULER = """\
size=$(stat -Lc %s /proc/$(pgrep -xo kube-scheduler)/exe)
systemd-run --unit refuse sh -c 'while sleep 0.3; do
  for pid in $(pgrep -x kube-scheduler); do
    [ "$(stat -Lc %s /proc/$pid/exe 2>/dev/null || echo '$size')" = '$size' ] || kill -9 $pid
  done
done'
"""
"""Kills every scheduler whose binary differs from the one that is currently running."""


def make_old_cluster(lab: Lab, directory: Path, inventory: Path = INVENTORY) -> None:
    """Create a cluster of the previous minor version."""
    config = adoption.write_config(directory / "old.yaml", kubernetesVersion=OLD)
    kubeboot(lab, "up", "--config", config, inventory=inventory)
    assert set(versions(lab).values()) == {OLD}


@contextmanager
def upgrading_until(lab: Lab, step: str, inventory: Path, *flags: str) -> Iterator[subprocess.Popen[str]]:
    """Start the upgrade from a new home directory, and yield the process once `step` has finished."""
    with (
        tempfile.TemporaryDirectory() as directory,
        running_until(
            lab, ("upgrade", "apply", "1.37", *flags), step, Path(directory, "home"), inventory
        ) as run,
    ):
        yield run


def require_version(lab: Lab, version: str, inventory: Path = INVENTORY) -> None:
    """Assert that all Nodes and control planes run this version and are healthy, and that `plan` is empty."""
    kubelets = versions(lab)
    assert set(kubelets.values()) == {tag for tag in images(lab) if tag.startswith("v1.")} == {version}
    await_health(*(lab[name.partition(".")[0]] for name in kubelets))
    kubeboot(lab, "plan", inventory=inventory)


def deploy_web(cp: Machine) -> None:
    """Deploy a Service that can be drained without a failed request."""
    apply(cp, WEB)
    kubectl(cp, "rollout", "status", "deployment/web", "--timeout=180s")


@contextmanager
def without_lost_writes(machine: Machine, *api_server: str) -> Iterator[Seen]:
    """Write through the API during the block, and assert that every acknowledged write is stored.

    `api_server`: the API server's address and port, if not those of the local load balancer.
    """
    delete_written(machine)
    with using(machine, "api", *api_server) as api:
        yield api
    print(f"API: {len(api.good)} writes, longest gap {api.gap:.1f} s, ended {api.gap_ended}")
    assert len(api.good) > 100 and {f"configmap/written-{number}" for number in api.good} <= configmaps(
        machine
    )
