"""Build the upstream Kubernetes e2e specs from source and run them against a lab cluster."""

from __future__ import annotations

import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.e2e.support import component_programs, image_archive
from tests.e2e.support.harness import Lab, Machine

PROGRAMS = {"specs": "kubeboot.io/lab/conformance", "agnhost": "k8s.io/kubernetes/test/images/agnhost"}
IMAGE = "registry.k8s.io/e2e-test-images/agnhost:2.66.1"
"""The image that the specs' pods run."""
SHARES = ("^(...)*(.|..)$", "^(...)*(..)?$", "^(...)*.?$")
"""Specs mostly wait, so three processes divide them by the length of their names. Each skips one pattern."""


def prepare(lab: Lab, directory: Path) -> Path:
    """Build both programs, import the test image on all machines, and return the programs' directory."""
    programs = component_programs.build("conformance", **PROGRAMS)
    data = image_archive.write(IMAGE, programs / "agnhost", directory, image_archive.SHELL, ("pause",))
    for machine in lab.machines:
        machine.run("/usr/local/bin/ctr", "-n", "k8s.io", "images", "import", "-", stdin=data)
    return programs


def run(programs: Path, cp: Machine, directory: Path, focus: str, *flags: str) -> int:
    """Run the non-SCTP specs that match `focus`, assert that they pass, and return how many ran."""
    flags += (_kubeconfig_flag(cp, directory), "--allowed-not-ready-nodes=0", f"--ginkgo.focus={focus}")
    skips = [f"--ginkgo.skip=SCTP|sctp|{share}" for share in SHARES]
    with ThreadPoolExecutor(len(skips)) as pool:
        return sum(pool.map(lambda skip: _run(programs / "specs", *flags, skip), skips))


def run_kubeadms(cp: Machine, directory: Path, *skipped: str) -> int:
    """Run kubeadm's e2e suite, assert that it passes, and return how many specs ran.

    The specs that need `--upload-certs` are always skipped.
    """
    program = component_programs.build_tests("conformance", "k8s.io/kubernetes/test/e2e_kubeadm")
    skip = "|".join(("copy-certs", *skipped))
    return _run(program, _kubeconfig_flag(cp, directory), f"--ginkgo.skip={skip}")


def _kubeconfig_flag(cp: Machine, directory: Path) -> str:
    config = directory / "admin.conf"
    config.write_text(cp.run("/usr/local/bin/kubeboot", "kubeconfig").out)
    return f"--kubeconfig={config}"


def _run(program: Path, *flags: str) -> int:
    done = subprocess.run((program, *flags, "--ginkgo.v"), capture_output=True, text=True, check=False)
    print(done.stdout[-4000:])
    assert done.returncode == 0, done.stdout[-8000:]
    found = re.search(r"Ran (\d+) of \d+ Specs", done.stdout)
    return int(found[1]) if found else 0
