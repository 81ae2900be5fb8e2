"""A maintainer makes a release with the workflows' scripts, against the stand-ins for upstream.

A lab machine takes the place of the Ubuntu runner on which the release creates a cluster.
"""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest
from lablib import lock
from packagelib import release, wheels

from kubeboot import __version__
from kubeboot.artifacts.lock import LockData
from tests.e2e.sites.stand_ins import StandIns
from tests.e2e.support.harness import TOP, Lab, Machine

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(balancers=1)]

AS_RUNNER = ("sudo", "-Hu", "vagrant", "env", "KUBEBOOT_TEST_LOGS=/srv/logs")
INIT = (
    *AS_RUNNER,
    "bash",
    "/srv/as-root",
    "bash",
    "/srv/init-single",
    "--on-this-machine",
    "/srv/kubeboot.pyz",
)


@pytest.fixture(scope="module")
def sites(lab: Lab) -> StandIns:
    """Start the stand-ins. They serve no Python packages, so first cache those that a release needs."""
    wheels.locked(TOP / "requirements.lock", wheels.cache())
    for group in ("", "sbom"):
        subprocess.run((TOP / ".ci/venv", group), check=True)
    return StandIns.start(lab, lab["lb-1"], lock.load())


def make_release(tree: Path, sites: StandIns) -> subprocess.CompletedProcess[str]:
    release.write_known(tree / release.LOCK, LockData())  # upstream's digests do not match the lab's builds
    command, environment = (tree / ".ci/release", f"--tag=v{__version__}"), sites.workstation(tree)
    return subprocess.run(command, env=os.environ | environment, stderr=subprocess.PIPE, text=True)


def test_an_unpublished_image_fails_the_release(sites: StandIns, tmp_path: Path) -> None:
    pins = release.copy_source(tmp_path) / release.LOCK
    pins.write_text(pins.read_text().replace("keepalived:{version}", "keepalived:unpublished"))
    done = make_release(tmp_path, sites)
    assert done.returncode == 1 and "keepalived:unpublished" in done.stderr, done.stderr
    assert "Traceback" not in done.stderr and not (tmp_path / "dist").exists()


def test_the_release_has_every_checksum(sites: StandIns, cp: Machine, place: Path) -> None:
    done = make_release(release.copy_source(place), sites)
    assert done.returncode == 0, done.stderr
    subprocess.run(("sha256sum", "--check", "SHA256SUMS"), cwd=place / "dist", check=True)
    cp.put("/srv/kubeboot.pyz", (place / "dist/kubeboot.pyz").read_bytes())
    sites.connect(cp)
    cp.run("python3", "/srv/kubeboot.pyz", "artifacts", "lock", "--locked", "--arch=amd64", "--arch=arm64")
    assert sites.requests(cp) == []


def test_the_destructive_scripts_do_not_run_by_accident(cp: Machine) -> None:
    for name in ("as-root", "init-single", "prepare-runner"):
        cp.put(f"/srv/{name}", (TOP / ".ci" / name).read_bytes())
    assert cp.run("bash", "/srv/init-single", "/srv/kubeboot.pyz", check=False).code == 2
    assert "only on a GitHub-hosted runner" in cp.run("bash", "/srv/prepare-runner", "node", check=False).err


def test_a_failed_init_leaves_logs_that_the_runner_can_read(sites: StandIns, cp: Machine) -> None:
    sites.limit(cp, "ghcr.io")
    done = cp.run(*INIT, check=False)
    sites.limit(cp)
    assert done.code != 0 and "KB_DOWNLOAD" in done.err, done.err
    assert cp.run(*AS_RUNNER, "sh", "-c", "tar -tf /srv/logs/support-*.tar.gz").out
    cp.run("python3", "/srv/kubeboot.pyz", "reset", "--yes")


def test_the_release_creates_a_cluster_without_asking_for_a_checksum(sites: StandIns, cp: Machine) -> None:
    assert " checks in " in cp.run(*INIT).out
    urls = [request.url for request in sites.requests(cp)]
    assert urls and [url for url in urls if url.endswith((".sha256", ".sha256sum"))] == []
