"""`up` without a bundle: three control planes on Debian 13 with a virtual IP, and both delivery modes."""

from __future__ import annotations

import pytest
from lablib import lock

from tests.e2e.sites.fleet import Workstation
from tests.e2e.sites.stand_ins import StandIns
from tests.e2e.support.harness import Lab, eventually
from tests.e2e.support.kube import ADMIN, kubectl
from tests.e2e.support.on_machine import NAMES
from tests.e2e.test_vip import Site, moved

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.machines(control_planes=3, workers=1, balancers=1, debian=("trixie",)),
]


@pytest.fixture(scope="module")
def sites(lab: Lab) -> StandIns:
    """Start the upstream stand-ins on the machine that is not part of the cluster."""
    return StandIns.start(lab, lab["lb-1"], lock.load())


@pytest.fixture(scope="module")
def site(lab: Lab) -> Site:
    return Site(lab, lab["cp-1"].address.rpartition(".")[0] + ".100")


@pytest.fixture(scope="module")
def workstation(lab: Lab, sites: StandIns, tmp_path_factory: pytest.TempPathFactory) -> Workstation:
    directory = tmp_path_factory.mktemp("workstation")
    return Workstation(lab, directory, sites.workstation(directory))


def test_the_workstation_downloads_for_machines_without_internet_access(
    workstation: Workstation, site: Site, sites: StandIns
) -> None:
    workstation.manage(*NAMES)
    workstation.configure(loadBalancer={"virtualIP": {"address": site.virtual}})
    assert "machines: 3 changed" in workstation.run("up").err
    assert site.holder() == "cp-1"
    for name in NAMES:
        assert f"https://{site.virtual}:8443" in site.lab[name].run("grep", "server:", ADMIN).out
        assert sites.requests(site.lab[name]) == []
    print(f"the workstation downloads {sites.megabytes(sites.machine):.0f} MB")


def test_a_worker_fetches_its_own_files(lab: Lab, workstation: Workstation, sites: StandIns) -> None:
    worker = lab["worker-1"]
    sites.connect(worker)
    workstation.manage(*NAMES, worker.name)
    workstation.configure({"delivery": "fetch"})
    workstation.run("up")
    kubectl(lab["cp-1"], "wait", "node/worker-1", "--for=condition=Ready", "--timeout=1s")
    urls = [request.url for request in sites.requests(worker) if request.size]
    assert all(any(part in url for url in urls) for part in ("/kubelet", "/cni-plugins-", "/blobs/")), urls
    print(f"a worker fetches {sites.megabytes(worker):.0f} MB")


def test_the_cluster_survives_the_loss_of_its_first_machine(site: Site) -> None:
    site.docker("kill", site.container("cp-1"))
    print(f"another machine has the virtual IP after {moved(site, 'cp-1', 30):.1f} s")
    survivor = site.lab["cp-3"]
    write = ("kubectl", "--kubeconfig", ADMIN, "create", "configmap", "afterwards", "--request-timeout=5s")
    eventually(
        "a write", 60, lambda: survivor.run(*write, check=False).code == 0 or "afterwards" in names(site)
    )
    assert "afterwards" in names(site)


def names(site: Site) -> str:
    listing = ("kubectl", "--kubeconfig", ADMIN, "get", "configmaps", "--request-timeout=5s")
    return site.lab["cp-2"].run(*listing, check=False).out
