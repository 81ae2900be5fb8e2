"""Create and upgrade a cluster of the previous minor version."""

from __future__ import annotations

import subprocess
from contextlib import AbstractContextManager
from pathlib import Path

from tests.e2e.support.harness import Lab
from tests.e2e.support.kube import versions
from tests.e2e.support.workstation import kubeboot, running_until

OLD, NEW = "v1.36.8", "v1.37.3"


def make_old_cluster(lab: Lab, directory: Path) -> None:
    """Create a cluster of the previous minor version from all lab machines."""
    config = directory / "old.yaml"
    config.write_text(f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\nkubernetesVersion: {OLD}\n")
    kubeboot(lab, "up", "--config", str(config))
    assert set(versions(lab).values()) == {OLD}


def upgrading_until(lab: Lab, step: str, home: Path) -> AbstractContextManager[subprocess.Popen[str]]:
    return running_until(lab, ("upgrade", "apply", "1.37"), step, home)
