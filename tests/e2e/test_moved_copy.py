"""Address changes that kubeboot refuses, and the remedies that its error messages suggest."""

from __future__ import annotations

import dataclasses
import subprocess
from pathlib import Path

import pytest

from tests.e2e.support.harness import Lab
from tests.e2e.test_moved import ADMIN, Site

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=4, workers=1)]

MACHINES = ("cp-1", "cp-2", "cp-3", "worker-1")
FILES = ("etc/machine-id", "etc/kubernetes", "var/lib/kubeboot", "var/lib/etcd")


@pytest.fixture(scope="module")
def site(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> Site:
    made = Site(lab, tmp_path_factory.mktemp("site"), ("--yes",))
    made.up(*MACHINES)
    return made


def test_a_clone_is_refused_while_its_original_is_running(site: Site, lab: Lab, tmp_path: Path) -> None:
    archive = tmp_path / "files.tar"
    with archive.open("wb") as file:
        argv = ("docker", "exec", f"kubeboot-{lab.name}-cp-2", "tar", "-cC", "/", *FILES)
        assert subprocess.run(argv, check=False, stdout=file).returncode in (0, 1)  # 1: a file grew meanwhile
    with archive.open("rb") as file:
        argv = ("docker", "exec", "-i", f"kubeboot-{lab.name}-cp-4", "tar", "-xC", "/")
        subprocess.run(argv, check=True, stdin=file)
    mistaken = dataclasses.replace(site, moved={"cp-2": site.address("cp-4")})
    refused = mistaken.up(*MACHINES, code=1)
    assert f"cp-4 is a copy of cp-2, which still runs at {site.address('cp-2')}" in refused
    site.run("cp-1", "kubeboot", "etcd", "status")
    assert "4 unchanged" in site.up(*MACHINES)


def test_the_last_of_three_control_planes_recovers_at_its_new_address(site: Site, lab: Lab) -> None:
    site.run("cp-1", *ADMIN, "create", "configmap", "kept")
    lost = [f"kubeboot-{lab.name}-{name}" for name in ("cp-2", "cp-3")]
    subprocess.run(("docker", "kill", *lost), check=True, stdout=subprocess.DEVNULL)
    site.move_off("cp-1", address := site.free_address(61))
    refused = site.up("cp-1", "worker-1", code=5)
    assert "KB_ETCD_QUORUM" in refused and "kubeboot etcd recover" in refused
    site.run("cp-1", "kubeboot", "etcd", "recover", "--yes")
    site.up("cp-1", "worker-1")
    assert [urls for _, urls in site.members().values()] == [[f"https://{address}:2380"]]
    assert "configmap/kept" in site.run("cp-1", *ADMIN, "get", "configmaps", "-o", "name")
    site.run("cp-1", *ADMIN, "wait", "--for=condition=Ready", "--timeout=60s", "node/cp-1", "node/worker-1")


def test_the_clone_is_reset_and_joins_as_a_separate_control_plane(site: Site) -> None:
    # the first reset reports that it could not notify the cluster, whose address has changed
    site.run("cp-4", "sh", "-c", "kubeboot reset --yes --force || kubeboot reset --yes")
    site.run("cp-4", "sh", "-c", "rm /etc/machine-id; systemd-machine-id-setup")
    site.up("cp-1", "cp-4", "worker-1")
    assert set(site.members()) == {"cp-1", "cp-4"}
