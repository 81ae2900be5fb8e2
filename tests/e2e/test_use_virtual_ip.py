"""A cluster grows and fails behind a virtual IP, which is on one machine at a time.

Its worker joins with kubeadm. That machine also gets haproxy, which follows the control planes.
"""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.bench import failover_probe
from tests.bench.failover_cluster import Cluster
from tests.bench.failover_events import freeze, thaw
from tests.bench.prober import MODES
from tests.e2e.support.balancers import addresses, kubeadm_join, server_of
from tests.e2e.support.harness import Lab, Machine, await_health, eventually
from tests.e2e.support.kube import KUBECTL, get, items, kubectl, ready
from tests.e2e.support.on_machine import NAMES, init, servers
from tests.e2e.support.power import answers, power
from tests.e2e.support.virtual_ip import VirtualIP, shared

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=3, workers=1)]

IDLE = 130.0
"""Seconds for which a connection stays idle, spanning a reload."""
REFRESH = 180.0
"""Seconds within which a kubelet refreshes a ConfigMap volume: a minute, plus its jitter and a margin."""
ELECTION = 8.0
"""Seconds for which a test watches for a second holder. VRRP elects one after 3.6 seconds."""


@pytest.fixture(scope="module")
def virtual(lab: Lab) -> VirtualIP:
    return VirtualIP(lab)


@pytest.fixture(scope="module")
def joins(cp: Machine, virtual: VirtualIP) -> list[list[str]]:
    return init(cp, "--virtual-ip", virtual.address)


def resolves_names(cp: Machine) -> bool:
    lookup = ("exec", "talker", "--", "nslookup", "kubernetes.default.svc.cluster.local")
    return "10.96.0.1\n" in cp.run(*KUBECTL, *lookup, check=False).out


def await_all_servers(lab: Lab) -> None:
    for machine in lab.machines:
        eventually(
            f"haproxy on {machine.name}", REFRESH, lambda m=machine: servers(m) == addresses(lab, *NAMES)
        )


def test_a_worker_that_joins_with_kubeadm_gets_haproxy(lab: Lab, cp: Machine, joins: list[list[str]]) -> None:
    kubeadm_join(lab, "worker-1", joins[0])
    eventually("worker-1 to be Ready", 180, lambda: ready(cp) == {"cp-1": "True", "worker-1": "True"})
    pods = items(cp, "pods", "-A", "-l", "k8s-app=kubeboot-local-lb")
    assert [pod["spec"]["nodeName"] for pod in pods] == ["worker-1"]
    assert servers(lab["worker-1"]) == addresses(lab, "cp-1")
    await_health(cp)


def test_a_pod_on_that_worker_resolves_names(cp: Machine) -> None:
    script = "echo first; until [ -e /tmp/go ]; do sleep 1; done; echo last"
    kubectl(cp, "run", "talker", "--image=httpd:2.4-alpine", "--command", "--", "sh", "-c", script)
    eventually("a DNS response", 120, lambda: resolves_names(cp))
    assert get(cp, "pod", "talker")["spec"]["nodeName"] == "worker-1"


def test_idle_streams_survive_while_control_planes_join(
    lab: Lab, cp: Machine, joins: list[list[str]]
) -> None:
    before = set(cp.run("pidof", "haproxy").out.split())
    with ThreadPoolExecutor(2) as pool:
        idle = f'(sleep {IDLE}; echo said) | "$@" exec -i talker -- cat'
        said = pool.submit(cp.run, "sh", "-c", idle, "sh", *KUBECTL)
        log = pool.submit(cp.run, "timeout", "600", *KUBECTL, "logs", "-f", "talker")
        try:
            for name in NAMES[1:]:
                lab[name].run(*joins[1])
            await_all_servers(lab)
            assert said.result().out == "said\n"
            # A reload adds a process, and the old one remains while it has connections.
            assert set(cp.run("pidof", "haproxy").out.split()) > before
        finally:
            cp.run(*KUBECTL, "exec", "talker", "--", "touch", "/tmp/go", check=False)  # This ends the log.
        assert log.result().out.split() == ["first", "last"]


def test_the_first_machine_serves_the_api_there(lab: Lab, virtual: VirtualIP, joins: list[list[str]]) -> None:
    assert (virtual.holder(), joins[1][2]) == ("cp-1", f"{virtual.address}:8443")
    for name in NAMES:
        assert server_of(lab[name], "admin.conf") == f"https://{virtual.address}:8443"
        assert kubectl(lab[name], "get", "--raw", "/readyz") == "ok"


def test_writes_continue_when_that_machine_loses_power(lab: Lab, cp: Machine, virtual: VirtualIP) -> None:
    places = tuple(failover_probe.Place("cp-2", mode, virtual.address) for mode in MODES)
    cluster = Cluster.of(lab.name, NAMES)
    with virtual.watched() as seen:
        probed = failover_probe.during(cluster, places, lambda: power(lab, cp, "kill"), 25, "cp-2")
    assert shared(seen) == 0 and virtual.holder() != "cp-1"
    for client in probed:
        assert client.acknowledged[-1].sent > ELECTION and not client.lost


def test_machines_return_without_taking_the_address_back(lab: Lab, cp: Machine, virtual: VirtualIP) -> None:
    holder, worker = virtual.holder(), lab["worker-1"]
    power(lab, worker, "kill")
    for machine in (cp, worker):
        power(lab, machine, "start")
    with virtual.watched() as seen:
        eventually("SSH", 120, lambda: answers(cp) and answers(worker))
        eventually("keepalived", 120, lambda: cp.run("pidof", "keepalived", check=False).out)
        await_all_servers(lab)
        time.sleep(ELECTION)
        eventually("a DNS response", 180, lambda: resolves_names(cp))
    assert {holders for _, holders in seen} == {frozenset({holder})}


def test_the_address_moves_when_haproxy_is_removed(lab: Lab, virtual: VirtualIP) -> None:
    holder = lab[virtual.holder()]
    with virtual.watched() as seen:
        holder.run("mv", "/etc/kubernetes/manifests/haproxy.yaml", "/root/")
        virtual.await_move(holder.name)
        holder.run("mv", "/root/haproxy.yaml", "/etc/kubernetes/manifests/")
        await_all_servers(lab)
    assert shared(seen) == 0


def test_a_frozen_machine_releases_the_address_when_it_thaws(lab: Lab, virtual: VirtualIP) -> None:
    holder = Cluster.of(lab.name, NAMES).machine(virtual.holder())
    freeze(holder)
    try:
        virtual.await_move(holder.name)
    finally:
        thaw(holder)
    with virtual.watched() as seen:
        time.sleep(ELECTION)
    assert {len(holders) for at, holders in seen if at > seen[0][0] + 3} == {1}


def test_a_killed_keepalived_restarts_without_duplicating_the_address(lab: Lab, virtual: VirtualIP) -> None:
    """The address stays on the machine until the kubelet has restarted the container."""
    holder = lab[virtual.holder()]

    def pids() -> set[str]:
        return set(holder.run("pidof", "keepalived", check=False).out.split())

    killed = pids()
    holder.run("sh", "-c", "kill -KILL $(pidof keepalived)")
    eventually("keepalived to restart", 60, lambda: pids() - killed)
    with virtual.watched() as seen:
        time.sleep(1.5 * ELECTION)
    assert shared(seen) <= 1.0 and len(seen[-1][1]) == 1


def test_reset_hands_the_address_over_and_the_worker_drops_the_server(lab: Lab, virtual: VirtualIP) -> None:
    holder = lab[virtual.holder()]
    with virtual.watched() as seen:
        holder.run("kubeboot", "reset", "--yes")
    assert shared(seen) == 0 and virtual.holder() != holder.name
    others = [name for name in NAMES if name != holder.name]
    read = ("exec", "-n", "kube-system", "ds/kubeboot-local-lb", "--", "cat", "/run/haproxy/haproxy.cfg")
    eventually("the new list", REFRESH, lambda: holder.address not in kubectl(lab[others[0]], *read), every=3)
    eventually("the reload", 30, lambda: servers(lab["worker-1"]) == addresses(lab, *others))
