"""Test the real upstream files and images. Run `tests/run --upstream` on a host with internet access.

The test host downloads everything, and `kubeboot up` sends it to the lab's machines, which have no internet
access. With KUBEBOOT_TEST_STAND_INS=1, stand-ins replace upstream. That mode tests this module rather than
upstream: anything that the lab has not built is a placeholder, and Headlamp cannot run.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping

import pytest
from lablib import lock
from packagelib.release import all_pinned

from kubeboot.artifacts import lock as lock_file
from kubeboot.artifacts import releases, upstream
from kubeboot.config import addons, versions
from tests.e2e.sites.fleet import Workstation
from tests.e2e.sites.stand_ins import StandIns
from tests.e2e.support.harness import Lab
from tests.e2e.support.kube import kubectl

USES_STAND_INS = os.environ.get("KUBEBOOT_TEST_STAND_INS") == "1"
RUNNABLE = [name for name in addons.shipped() if not (USES_STAND_INS and name == "headlamp")]

pytestmark = [
    pytest.mark.upstream,
    pytest.mark.machines(workers=1, balancers=int(USES_STAND_INS), debian=("trixie",), bundle=False),
]


@pytest.fixture(scope="module")
def workstation(lab: Lab, tmp_path_factory: pytest.TempPathFactory) -> Workstation:
    directory = tmp_path_factory.mktemp("workstation")
    if not USES_STAND_INS:
        return Workstation(lab, directory, {})
    return Workstation(
        lab, directory, StandIns.start(lab, lab["lb-1"], lock.load(addons=True)).workstation(directory)
    )


def everything(lab: Lab, names: list[str]) -> Mapping[str, object]:
    """Return the configuration fields of a cluster with a virtual IP and these addons."""
    network = lab["cp-1"].address.rpartition(".")[0]
    options = {"metallb": {"addresses": [f"{network}.150-{network}.159"]}}
    return {
        "loadBalancer": {"virtualIP": {"address": f"{network}.100"}},
        "addons": {name: options.get(name, {}) for name in names},
    }


def test_every_pin_is_published_for_both_architectures(lab: Lab, workstation: Workstation) -> None:
    architectures = [f"--arch={arch}" for arch in releases.ARCHITECTURES]
    for release in versions.RELEASES.values():
        workstation.configure(kubernetesVersion=release.version, **everything(lab, list(addons.shipped())))
        workstation.run("artifacts", "lock", *architectures, inventory=False)
    workstation.configure(networking={"podNetwork": "cilium"})
    workstation.run("artifacts", "lock", *architectures, inventory=False)
    known = releases.shipped_lock().merge(lock_file.UserLock(workstation.lock_file).read())
    assert [name for pins in all_pinned() for name in upstream.missing_entries(pins, known)] == []


def test_upstream_artifacts_create_a_cluster_with_a_virtual_ip_and_all_addons(
    lab: Lab, workstation: Workstation
) -> None:
    workstation.manage("cp-1", "worker-1")
    delivery = "push" if workstation.environment else "auto"  # only the workstation reaches the stand-ins
    workstation.configure({"locked": True, "delivery": delivery}, **everything(lab, RUNNABLE))
    workstation.run("up", "--timeout-scale=3")
    virtual = lab["cp-1"].address.rpartition(".")[0] + ".100"
    assert virtual in lab["cp-1"].run("ip", "-brief", "address").out
    lab["cp-1"].run("rm", "/etc/kubeboot/cluster.yaml")  # this file refers to the lab's bundle


@pytest.mark.parametrize("name", addons.shipped())
def test_the_addon_passes_its_health_check(lab: Lab, name: str) -> None:
    if name not in RUNNABLE:
        pytest.skip("the stand-ins have a placeholder for its image")
    state = json.loads(lab["cp-1"].run("kubeboot", "addon", "show", name, "-o", "json").out)
    assert state["enabled"] and not state["problem"]
    if page := addons.shipped()[name].description.page:
        assert "<html" in kubectl(lab["cp-1"], "get", "--raw", page.partition("#")[0]).lower()
