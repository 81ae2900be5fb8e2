"""All machines of a site get new addresses while powered off. `up` recovers the cluster with all its data."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.e2e.support.harness import Lab
from tests.e2e.test_moved import ADMIN, Site

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=3, workers=1)]

MACHINES = ("cp-1", "cp-2", "cp-3", "worker-1")
BETWEEN = "moved/members:after-1:kill"
"""Kills the run when the new address of one etcd member is recorded and those of the others are not."""


@pytest.fixture(scope="module")
def site(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> Site:
    made = Site(lab, tmp_path_factory.mktemp("site"))
    made.up(*MACHINES)
    return made


@contextmanager
def another_network(lab: Lab) -> Iterator[tuple[str, str]]:
    """Create a second Docker network, and yield its name and address prefix."""
    name, prefix = f"kubeboot-{lab.name}-b", f"10.155.{os.getpid() % 256}"
    argv = ("docker", "network", "create", "--subnet", f"{prefix}.0/24", name)
    subprocess.run(argv, check=True, stdout=subprocess.DEVNULL)
    try:
        yield name, prefix
    finally:
        for machine in lab.machines:
            argv = ("docker", "network", "disconnect", "-f", name, f"kubeboot-{lab.name}-{machine.name}")
            subprocess.run(argv, check=False, capture_output=True)
        subprocess.run(("docker", "network", "rm", name), check=True, stdout=subprocess.DEVNULL)


def test_a_site_recovers_after_control_planes_swap_addresses(site: Site) -> None:
    before, first, second = site.members(), site.address("cp-1"), site.address("cp-2")
    site.run("cp-1", *ADMIN, "create", "configmap", "last-write")
    others = {"cp-3": site.free_address(63), "worker-1": site.free_address(71)}
    site.move_all_off({"cp-1": second, "cp-2": first, **others})
    site.up(*MACHINES, code=-signal.SIGKILL, KUBEBOOT_FAIL=BETWEEN)
    site.up(*MACHINES)
    assert site.members() == {
        name: (member, [f"https://{site.address(name)}:2380"]) for name, (member, _) in before.items()
    }
    assert "configmap/last-write" in site.run("cp-1", *ADMIN, "get", "configmaps", "-o", "name")
    for name in MACHINES:
        assert site.node_address(name) == site.address(name)
        assert "kubeboot-etcd" not in site.run(name, "nft", "list", "tables")
    site.run("cp-1", *ADMIN, "wait", "--for=condition=Ready", "--timeout=60s", "node", "--all")
    assert "4 unchanged" in site.up(*MACHINES)


def test_a_site_recovers_in_another_network(site: Site, lab: Lab) -> None:
    before = site.members()
    site.run("cp-1", *ADMIN, "create", "configmap", "before-the-move")
    with another_network(lab) as (network, prefix):
        site.move_all_off({name: f"{prefix}.{11 + n}" for n, name in enumerate(MACHINES)}, network)
        site.up(*MACHINES)
        assert {name: member for name, (member, _) in site.members().items()} == {
            name: member for name, (member, _) in before.items()
        }
        assert "configmap/before-the-move" in site.run("cp-1", *ADMIN, "get", "configmaps", "-o", "name")
        site.run("cp-1", *ADMIN, "wait", "--for=condition=Ready", "--timeout=60s", "node", "--all")
