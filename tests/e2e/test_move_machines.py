"""The addresses of machines change while a cluster grows: first one at a time, and then all at once.

The usual commands reconfigure the cluster. They refuse a cloned machine and a move without quorum, and the
remedies that their messages suggest work.
"""

from __future__ import annotations

import contextlib
import re
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.components.load_balancer import haproxy
from tests.e2e.support import open_ports
from tests.e2e.support.harness import Lab, Machine, await_health, eventually, members, repeatedly
from tests.e2e.support.kube import KUBECTL, configmaps, get, kubectl
from tests.e2e.support.moving import BETWEEN, Site
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.power import power
from tests.e2e.support.workloads import await_pods, run_pod

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=4, workers=1)]


@pytest.fixture(scope="module")
def site(lab: Lab, place: Path) -> Iterator[Site]:
    with contextlib.closing(Site(lab, place, absent={"cp-2", "cp-3", "cp-4"})) as site:
        site.kubeboot("up")
        kubectl(site["cp-1"], "-n", "kube-system", "rollout", "status", "--timeout=180s", "deploy/coredns")
        yield site


def check_nodes(site: Site) -> None:
    """Assert that each machine of the inventory is a Ready Node with its current address."""
    for machine in (machine for machine in site.lab.machines if machine.name not in site.absent):
        kubectl(site["cp-1"], "wait", "--for=condition=Ready", "--timeout=120s", "node", machine.name)
        found = get(site["cp-1"], "node", machine.name)["status"]["addresses"]
        assert [each["address"] for each in found if each["type"] == "InternalIP"] == [machine.address]


def test_a_running_worker_keeps_its_pods(site: Site, cp: Machine) -> None:
    """Only CoreDNS's pod is replaced, because it forwards to its own machine's address in the lab."""

    def container() -> tuple[str, bool]:
        (status,) = get(cp, "pod", "kept")["status"]["containerStatuses"]
        return status["containerID"], "running" in status["state"]

    run_pod(cp, "kept", nodeName="worker-1")
    await_pods(cp, "kept")
    before, former = container(), site["worker-1"].address
    site.move_running("worker-1", site.free_address(61))
    assert "worker-1  done" in site.kubeboot("up").err
    check_nodes(site)
    assert container() == before
    kubectl(cp, "delete", "pod", "kept", "--wait=false")
    execute = (*KUBECTL, "-n", "kube-system", "exec", "haproxy-worker-1", "--", "haproxy", "-v")
    eventually("kubectl exec", 120, lambda: cp.run(*execute, check=False).code == 0)
    eventually("the new address", 60, lambda: open_ports.VXLAN in open_ports.reached(site["worker-1"], cp))
    assert not re.search(rf"\b{re.escape(former)}\b", cp.run("nft", "list table inet kubeboot-ports").out)
    open_ports.check_outsider(site["cp-4"], site["worker-1"])


def test_up_moves_the_only_control_plane_and_reconnects_its_worker(site: Site) -> None:
    namespace, address = get(site["cp-1"], "namespace", "kube-system"), site.free_address(62)
    with site.keeping_etcd():
        site.move_off({"cp-1": address})
        site.kubeboot("up")
    assert get(site["cp-1"], "namespace", "kube-system")["metadata"]["uid"] == namespace["metadata"]["uid"]
    assert f"{address}:8443" in str(get(site["cp-1"], "-n", "kube-public", "configmap", "cluster-info"))
    assert f"server {address}:6443" in site["worker-1"].run("cat", haproxy.CONFIG).out
    check_nodes(site)


def test_init_and_join_do_the_same_without_a_workstation(site: Site) -> None:
    with site.keeping_etcd():
        site.move_running("cp-1", site.free_address(63))
        site["cp-1"].run("kubeboot", "init")
    site["worker-1"].run(*join_command(site["cp-1"]))


def test_more_control_planes_join_at_the_new_address(site: Site) -> None:
    key = site["cp-1"].run("kubeboot", "certs", "upload").out.strip()
    site["cp-2"].run(*join_command(site["cp-1"]), "--control-plane", "--certificate-key", key)
    await_health(site["cp-2"], site["worker-1"])
    site.absent = {"cp-4"}
    site.kubeboot("up")
    assert set(members(site["cp-1"])) == {"cp-1", "cp-2", "cp-3"}
    check_nodes(site)


def test_one_of_three_control_planes_moves_without_losing_a_write(site: Site) -> None:
    first, written = site["cp-1"], set[str]()

    def write() -> None:  # It may fail while etcd elects a leader.
        argv = (*KUBECTL, "create", "configmap", f"write-{time.time_ns()}", "-o", "name")
        written.update(first.run(*argv, check=False).out.split())

    with site.keeping_etcd(), repeatedly(write, every=1.0):
        site.move_off({"cp-2": site.free_address(64)})
        site.kubeboot("up")
    assert written and written <= configmaps(first)
    check_nodes(site)


def test_all_machines_move_and_two_swap_addresses_although_up_is_killed(site: Site) -> None:
    swapped = {"cp-1": site["cp-2"].address, "cp-2": site["cp-1"].address}
    with site.keeping_etcd():
        site.move_off({**swapped, "cp-3": site.free_address(65), "worker-1": site.free_address(66)})
        site.kubeboot("up", code=-signal.SIGKILL, fail=BETWEEN)
        site.kubeboot("up")
    check_nodes(site)


def test_a_clone_is_refused_while_its_original_runs(site: Site) -> None:
    original, clone = site["cp-2"], site["cp-4"]
    pack = "tar -czC / etc/machine-id etc/kubernetes var/lib/kubeboot var/lib/etcd | base64"
    clone.run("sh", "-c", "base64 -d | tar -xzC /", stdin=original.run("sh", "-c", pack).out.encode())
    refused = site.kubeboot("up", "--yes", code=1, listed_at={"cp-2": clone.address}).err
    assert f"cp-4 is a copy of cp-2, which still runs at {original.address}" in refused
    site["cp-1"].run("kubeboot", "etcd", "status")
    assert "4 unchanged" in site.kubeboot("up").err


def test_the_last_control_plane_is_refused_at_a_new_address_until_etcd_is_recovered(site: Site) -> None:
    kubectl(site["cp-1"], "create", "configmap", "kept")
    for name in ("cp-2", "cp-3"):
        power(site.lab, site[name], "kill")
        site.absent.add(name)
    site.move_off({"cp-1": site.free_address(67)})
    refused = site.kubeboot("up", "--yes", code=5).err
    assert "KB_ETCD_QUORUM" in refused and "kubeboot etcd recover" in refused


def test_etcd_is_recovered_at_the_new_address(site: Site) -> None:
    site["cp-1"].run("kubeboot", "etcd", "recover", "--yes")
    site.kubeboot("up", "--yes")
    assert [urls for _, urls in site.members("cp-1").values()] == [[f"https://{site['cp-1'].address}:2380"]]
    assert "configmap/kept" in configmaps(site["cp-1"])
    check_nodes(site)


def test_the_clone_is_reset_and_joins_as_a_separate_control_plane(site: Site) -> None:
    # The first reset reports that it could not notify the cluster, whose address has changed.
    site["cp-4"].run("sh", "-c", "kubeboot reset --yes --force || kubeboot reset --yes")
    site["cp-4"].run("sh", "-c", "rm /etc/machine-id; systemd-machine-id-setup")
    site.absent.discard("cp-4")
    site.kubeboot("up", "--yes")
    assert set(members(site["cp-1"])) == {"cp-1", "cp-4"}


def test_the_whole_site_moves_to_another_network(site: Site) -> None:
    with site.keeping_etcd():
        site.move_to_another_network("cp-1", "cp-4", "worker-1")
        site.kubeboot("up")
    check_nodes(site)
