"""`init` and `join` without a bundle or a configuration, in a cluster of Debian 13 and Debian 12.

The machines have no default route. They download from the stand-ins for upstream, and from a directory.
"""

from __future__ import annotations

import pytest
from lablib import lock

from tests.e2e.sites.stand_ins import DOCKER_HUB, SECOND_SOURCE, StandIns
from tests.e2e.support.harness import Lab, Machine, difference, snapshot
from tests.e2e.support.kube import kubectl

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.machines(workers=1, balancers=1, debian=("trixie", "bookworm", "bookworm")),
]

DIRECTORY = "/root/site"
OF_THE_CONTROL_PLANE = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "etcd")


@pytest.fixture(scope="module")
def sites(lab: Lab) -> StandIns:
    """Start the upstream stand-ins on the machine that is not part of the cluster."""
    sites = StandIns.start(lab, lab["lb-1"], lock.load())
    for name in ("cp-1", "worker-1"):
        sites.connect(lab[name])
        lab[name].run("ip", "route", "del", "default")
    return sites


@pytest.fixture(scope="module")
def worker(lab: Lab) -> Machine:
    return lab["worker-1"]


def join_command(cp: Machine) -> list[str]:
    return cp.run("kubeboot", "token", "create", "--print-join-command").out.split()


def ready_systems(cp: Machine) -> dict[str, str]:
    """Return the Debian release of each Ready Node."""
    columns = "N:.metadata.name,R:.status.conditions[?(@.type=='Ready')].status,O:.status.nodeInfo.osImage"
    rows = map(
        str.split, kubectl(cp, "get", "nodes", "--no-headers", f"-ocustom-columns={columns}").splitlines()
    )
    return {row[0]: row[-1].strip("()") for row in rows if row[1] == "True"}


def test_a_429_from_a_registry_stops_init_before_any_change(cp: Machine, sites: StandIns) -> None:
    before = snapshot(cp)
    sites.limit(cp, "ghcr.io")
    refused = cp.run("kubeboot", "init", check=False)
    sites.limit(cp)
    assert "KB_DOWNLOAD" in refused.err and "Traceback" not in refused.err, refused.err
    assert "ghcr.io" in refused.err and "429 Too Many Requests" in refused.err
    assert "artifacts.credentialsFile" in refused.err
    remembered = ("/var/cache/kubeboot", "/etc/kubeboot/lock.yaml")
    changes = difference(before, snapshot(cp))
    assert [line for line in changes if not any(path in line for path in remembered)] == []


def test_init_downloads_everything(cp: Machine, sites: StandIns) -> None:
    assert "the cluster is ready" in cp.run("kubeboot", "init").err
    locked = cp.run("cat", "/etc/kubeboot/lock.yaml").out
    assert "https://dl.k8s.io/release/" in locked and "registry.k8s.io/kube-apiserver" in locked
    asked = {request.url.partition("/")[0] for request in sites.requests(cp)}
    assert asked >= {"cdn.dl.k8s.io", "release-assets.githubusercontent.com", "auth.docker.io"}
    print(f"a control plane downloads {sites.megabytes(cp):.0f} MB")


def test_a_second_run_downloads_nothing(cp: Machine, sites: StandIns) -> None:
    asked = sites.requests(cp)
    assert "nothing changed" in cp.run("kubeboot", "init").err
    assert sites.requests(cp) == asked


def test_a_worker_downloads_what_it_needs_despite_the_docker_hub_rate_limit(
    cp: Machine, worker: Machine, sites: StandIns
) -> None:
    sites.limit(worker, DOCKER_HUB)
    assert "Ready" in worker.run(*join_command(cp)).err
    assert ready_systems(cp) == {"cp-1": "trixie", "worker-1": "bookworm"}
    urls = [request.url for request in sites.requests(worker)]
    assert any(url.startswith(DOCKER_HUB) for url in urls), f"{SECOND_SOURCE} is only the second choice"
    assert [url for url in urls for name in OF_THE_CONTROL_PLANE if f"/{name}/" in url] == []
    print(f"a worker downloads {sites.megabytes(worker):.0f} MB")
    assert sites.megabytes(worker) < sites.megabytes(cp) - 50


def test_debian_12_reaches_a_pod_on_debian_13_through_its_service(worker: Machine, sites: StandIns) -> None:
    metrics = worker.run(
        "curl", "-fsS", "--retry", "10", "--retry-all-errors", "http://10.96.0.10:9153/metrics"
    )
    assert "coredns_build_info" in metrics.out


def test_a_worker_joins_from_a_directory_when_upstream_is_unavailable(
    cp: Machine, worker: Machine, sites: StandIns
) -> None:
    sites.limit(worker)
    worker.run("kubeboot", "artifacts", "pull", "--to", DIRECTORY)
    sites.stop()
    worker.run("kubeboot", "reset", "--yes")
    worker.run("rm", "-rf", "/var/cache/kubeboot", "/etc/kubeboot/lock.yaml")
    kubectl(cp, "delete", "node", "worker-1", "--ignore-not-found")
    assert "Ready" in worker.run(*join_command(cp), "--bundle", DIRECTORY).err
    assert set(ready_systems(cp)) == {"cp-1", "worker-1"}


def test_reset_removes_the_route_to_services(cp: Machine, worker: Machine, sites: StandIns) -> None:
    for machine in (worker, cp):
        assert "10.96.0.0/12 dev eth1" in machine.run("ip", "route").out
        machine.run("kubeboot", "reset", "--yes")
        assert "10.96.0.0/12" not in machine.run("ip", "route").out
