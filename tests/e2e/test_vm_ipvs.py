"""A kubeadm cluster whose kube-proxy uses IPVS is adopted and upgraded.

IPVS needs kernel modules and a privileged pod, so these tests run in order on the virtual machine.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.e2e.support import adoption, kubeadm_cluster, virtual
from tests.e2e.support.harness import Lab, Machine, await_health
from tests.e2e.support.kube import versions
from tests.e2e.support.traffic import using
from tests.e2e.support.upgrading import NEW, OLD
from tests.e2e.support.virtual import PATIENCE, SLOW, kubectl

pytestmark = [pytest.mark.vm, pytest.mark.machines(provider="qemu", since="1.36")]

SERVICE = "10.96.0.80"
REQUEST_TIMEOUT = "20"
"""Seconds. It is scaled like kubeboot's own timeouts on this machine."""
PAUSE_CLIENTS = b"""seen=$(pidof kube-apiserver)
while sleep 5; do
  pid=$(pidof kube-apiserver) && [ "$pid" != "$seen" ] || continue
  seen=$pid clients=$(pidof kube-controller-manager kube-scheduler)
  kill -STOP $clients
  timeout 90 sh -c 'until curl -skfm10 https://127.0.0.1:6443/readyz; do sleep 5; done'
  kill -CONT $clients
done
"""
"""An emulated API server misses its own startup deadlines while these clients reconnect."""


@pytest.fixture(scope="module", autouse=True)
def cluster(lab: Lab, cp: Machine) -> None:
    cp.run("modprobe", "--all", "ip_vs", "ip_vs_rr")
    # The cluster gets Debian 12's containerd, whose pods reject signals from Debian 13's profile for runc.
    cp.run("apparmor_parser", "--remove", "/etc/apparmor.d/runc")
    kubeadm_cluster.make(lab, OLD, settings=virtual.WITHOUT_ELECTIONS, proxy_mode="ipvs")
    cp.put("/run/pause-clients", PAUSE_CLIENTS)
    cp.run("systemd-run", "sh", "/run/pause-clients")
    kubectl(cp, "taint", "nodes", "--all", "node-role.kubernetes.io/control-plane-")
    virtual.start(cp, virtual.pod("web", virtual.container("web")))
    kubectl(cp, "expose", "pod", "web", "--port=80", f"--cluster-ip={SERVICE}")
    virtual.eventually(
        "the Service", PATIENCE, lambda: not cp.run("curl", "-sfm9", SERVICE, check=False).code
    )


def count_ipvs_connections(cp: Machine) -> int:
    return int(cp.run("cat", "/proc/net/ip_vs_stats").out.splitlines()[2].split()[0], 16)


@contextmanager
def undisturbed(cp: Machine) -> Iterator[None]:
    """Assert that IPVS serves every request in the block, and kube-proxy and the workload are unchanged."""

    def read_state() -> tuple[object, ...]:
        proxy = ("daemonset/kube-proxy", "configmap/kube-proxy", "-o", "jsonpath={.items[*].spec}{..data}")
        return kubectl(cp, "-n", "kube-system", "get", *proxy), adoption.started(cp)

    before, connections = read_state(), count_ipvs_connections(cp)
    with using(cp, "web", f"http://{SERVICE}/", REQUEST_TIMEOUT) as seen:
        yield
    print(f"{len(seen.good)} requests, {len(seen.failed)} failed, longest gap {seen.gap:.1f} s")
    assert len(seen.good) > 100 and seen.failed == []
    assert read_state() == before
    expected = connections + len(seen.good)
    virtual.eventually("the statistics of IPVS", 30, lambda: count_ipvs_connections(cp) >= expected)


def test_the_cluster_is_adopted_without_a_failed_request(lab: Lab, cp: Machine) -> None:
    with undisturbed(cp):
        virtual.from_workstation(lab, "adopt", "--yes", *SLOW)


def test_the_cluster_is_upgraded_without_a_failed_request(lab: Lab, cp: Machine) -> None:
    with undisturbed(cp):
        virtual.from_workstation(lab, "upgrade", "apply", "1.37", "--yes", *SLOW)
    assert versions(lab) == {cp.name: NEW}
    virtual.eventually("DNS", PATIENCE, lambda: virtual.dns(cp) == "10.96.0.1")
    await_health(cp, seconds=300)
