"""Prepare a machine for a control plane with kubeboot's own steps. This script runs on the machine.

It installs the artifacts, configures the kernel, starts containerd and imports all images. kubeadm and
kubeboot both start from this state. An optional argument is the Kubernetes version of a cluster that kubeadm
will create, whose containerd does not get kubeboot's settings for saving memory.
"""

from __future__ import annotations

import dataclasses
import datetime
import runpy
import subprocess
import sys
import zipfile
from pathlib import Path

KUBEBOOT = "/usr/local/bin/kubeboot"
IS_VIRTUAL = zipfile.is_zipfile(KUBEBOOT)
if IS_VIRTUAL:  # the virtual machine has the pyz, which unpacks itself when it first runs
    subprocess.run((KUBEBOOT, "version"), check=True, capture_output=True)
    sys.path[:0] = map(str, Path("/var/cache/kubeboot/pyz").iterdir())
else:
    runpy.run_path(KUBEBOOT)  # the lab's launcher puts kubeboot on the module search path

from kubeboot.base import timeouts  # noqa: E402
from kubeboot.cluster.machine import artifact_source  # noqa: E402
from kubeboot.cluster.machine.run_plan import run_plan  # noqa: E402
from kubeboot.components.credentials import bootstrap_token  # noqa: E402
from kubeboot.config import loader, new_cluster  # noqa: E402
from kubeboot.host.local import LocalHost, LocalView  # noqa: E402
from kubeboot.kube.clients.api import NoApi  # noqa: E402
from kubeboot.plans import init, node_settings  # noqa: E402

ROOMS = ("trees/", "artifacts/", "kernel/", "runtime/", "images/", "kubelet/binary", "kubelet/kubectl")


def main() -> None:
    """Run only the preparation steps of the init plan."""
    see = LocalView()
    facts = see.facts()
    spec = loader.load(loader.Sources(default=loader.DEFAULT_FILE)).spec
    if sys.argv[1:]:
        spec = spec.model_copy(update={"kubernetes_version": sys.argv[1]})
    else:  # otherwise `init` and `join` would reconfigure and restart containerd
        spec = new_cluster.with_defaults(spec)
    settings = node_settings.derive(spec, facts, "control_plane")
    source = artifact_source.select(spec, facts.arch, lambda event: None)
    whole = init.plan(spec, settings, source, bootstrap_token.steps(settings, None, datetime.timedelta(1)))
    kept = tuple(step for step in whole.steps if step.id.startswith(ROOMS))
    if IS_VIRTUAL:  # reading the whole bundle takes minutes on an emulated CPU
        kept = tuple(step for step in kept if step.id != "artifacts/verify")
    plan = dataclasses.replace(
        whole, steps=kept, skipped=frozenset(s.id for s in whole.steps) - {s.id for s in kept}
    )
    with timeouts.scaled_by(10 if IS_VIRTUAL else 1):
        run_plan(plan, LocalHost(settings.name), NoApi(), lambda event: None)
    sys.stdout.write(f"{settings.address}\n")


main()
