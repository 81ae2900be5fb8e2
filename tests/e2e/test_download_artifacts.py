"""An operator has no bundle, so kubeboot downloads everything from the stand-ins for upstream.

First, `up` creates a cluster with a virtual IP on Debian 13, with each kind of delivery. Then `init` and
`join` create one without a configuration, on a Debian 13 and a Debian 12 machine that have no default route.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from lablib import lock

from tests.e2e.sites.fleet import Workstation
from tests.e2e.sites.stand_ins import DOCKER_HUB, SECOND_SOURCE, StandIns
from tests.e2e.support.harness import (
    Lab,
    Machine,
    difference,
    snapshot,
)
from tests.e2e.support.kube import ADMIN, items, kubectl, ready
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.power import power
from tests.e2e.support.virtual_ip import VirtualIP

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=2, workers=2, balancers=1, debian=("trixie",) * 3 + ("bookworm",)),
]

DIRECTORY = "/root/site"
PLUGIN = "/opt/cni/bin/portmap"
OF_THE_CONTROL_PLANE = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "etcd")


@pytest.fixture(scope="module")
def sites(lab: Lab) -> StandIns:
    """Start the upstream stand-ins on the machine that is not part of the cluster."""
    return StandIns.start(lab, lab["lb-1"], lock.load())


@pytest.fixture(scope="module")
def workstation(lab: Lab, sites: StandIns, place: Path) -> Workstation:
    return Workstation(lab, place, sites.workstation(place))


@pytest.fixture(scope="module")
def cp(lab: Lab) -> Machine:
    return lab["cp-2"]


@pytest.fixture(scope="module")
def worker(lab: Lab) -> Machine:
    return lab["worker-2"]


def fallback(output: str) -> str:
    """Return the only line that says why the workstation sends files."""
    (line,) = (line for line in output.splitlines() if "from the workstation" in line)
    return line


def test_a_machine_downloads_everything_and_the_workstation_nothing(
    workstation: Workstation, lab: Lab, sites: StandIns
) -> None:
    first = lab["cp-1"]
    sites.connect(first)
    workstation.manage("cp-1")
    workstation.configure(loadBalancer={"virtualIP": {"address": VirtualIP(lab).address}})
    output = workstation.run("up", "-o", "json").out
    assert [line for line in output.splitlines() if "from the workstation" in line] == []
    events = map(json.loads, output.splitlines())
    assert {event["from"] for event in events if event["kind"] == "Transfer"} == {"site"}
    assert VirtualIP(lab).holder() == "cp-1"
    assert f"https://{VirtualIP(lab).address}:8443" in first.run("grep", "server:", ADMIN).out
    assert sites.megabytes(sites.machine) < 2
    assert first.run("ls", "/var/lib/kubeboot/fetched").out == ""
    assert "kubeboot-" not in [name[:9] for name in first.run("ls", "/var/tmp").out.split()]
    asked = sites.requests(first), sites.requests(sites.machine)
    workstation.run("plan")
    assert (sites.requests(first), sites.requests(sites.machine)) == asked
    print(f"the first control plane downloads {sites.megabytes(first):.0f} MB")


def test_the_workstation_downloads_for_a_machine_that_cannot(
    lab: Lab, workstation: Workstation, sites: StandIns
) -> None:
    worker = lab["worker-1"]
    sites.limit(worker)  # it finds the sites, but does not trust their CA
    workstation.manage("cp-1", worker.name)
    workstation.configure()
    assert "certificate" in fallback(workstation.run("up").err)
    kubectl(lab["cp-1"], "wait", "node/worker-1", "--for=condition=Ready", "--timeout=1s")
    print(f"the workstation downloads {sites.megabytes(sites.machine):.0f} MB for a worker")
    assert sites.megabytes(sites.machine) < sites.megabytes(lab["cp-1"]) - 50
    sites.connect(worker)


def test_a_tampered_file_is_never_installed(lab: Lab, workstation: Workstation, sites: StandIns) -> None:
    worker = lab["worker-1"]
    worker.run("mv", PLUGIN, "/root/plugin")
    workstation.configure()
    with sites.tampering("cni-plugins-*.tgz"):
        assert "the checksum is wrong" in fallback(workstation.run("up").err)
    worker.run("cmp", PLUGIN, "/root/plugin")


def test_dropped_packets_cost_seconds(lab: Lab, workstation: Workstation, sites: StandIns) -> None:
    worker = lab["worker-1"]
    chain = f"chain in {{ type filter hook input priority 0; ip saddr {sites.machine.address} drop; }}"
    worker.run("nft", f"table ip silence {{ {chain}; }}")
    worker.run("rm", PLUGIN)
    assert "no response for" in fallback(workstation.run("up").err)
    worker.run("nft", "delete table ip silence")
    worker.run("cmp", PLUGIN, "/root/plugin")


def test_push_and_fetch_keep_their_meaning(lab: Lab, workstation: Workstation, sites: StandIns) -> None:
    worker = lab["worker-1"]
    asked = sites.requests(worker)
    for delivery in ("push", "fetch"):
        worker.run("rm", PLUGIN)
        workstation.configure({"delivery": delivery})
        workstation.run("up")
        worker.run("cmp", PLUGIN, "/root/plugin")
        assert (sites.requests(worker) == asked) == (delivery == "push")
        workstation.run("plan")
    for name in ("cp-1", "worker-1"):  # the next cluster needs the processors
        power(lab, lab[name], "kill")


def test_a_429_from_a_registry_stops_init_before_any_change(
    cp: Machine, worker: Machine, sites: StandIns
) -> None:
    for machine in (cp, worker):
        sites.connect(machine)
        machine.run("ip", "route", "del", "default")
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
    assert ready(cp) == {cp.name: "True", worker.name: "True"}
    systems = [node["status"]["nodeInfo"]["osImage"].split()[-1] for node in items(cp, "nodes")]
    assert systems == ["(trixie)", "(bookworm)"]
    urls = [request.url for request in sites.requests(worker)]
    assert any(url.startswith(DOCKER_HUB) for url in urls), f"{SECOND_SOURCE} is only the second choice"
    assert [url for url in urls for name in OF_THE_CONTROL_PLANE if f"/{name}/" in url] == []
    print(f"a worker downloads {sites.megabytes(worker):.0f} MB")
    assert sites.megabytes(worker) < sites.megabytes(cp) - 50


def test_debian_12_reaches_a_pod_on_debian_13_through_its_service(worker: Machine) -> None:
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
    kubectl(cp, "delete", "node", worker.name, "--ignore-not-found")
    assert "Ready" in worker.run(*join_command(cp), "--bundle", DIRECTORY).err
    assert ready(cp) == {cp.name: "True", worker.name: "True"}


def test_reset_removes_the_route_to_services(cp: Machine, worker: Machine) -> None:
    for machine in (worker, cp):
        assert "10.96.0.0/12 dev eth1" in machine.run("ip", "route").out
        machine.run("kubeboot", "reset", "--yes")
        assert "10.96.0.0/12" not in machine.run("ip", "route").out
