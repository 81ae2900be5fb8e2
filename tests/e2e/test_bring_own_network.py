"""An operator provides the network: a VPN, then nginx for the API with routed bridges, and finally Calico."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from lablib import build

from tests.e2e.support import calico, vpn, workstation
from tests.e2e.support.balancers import has_haproxy, run_nginx, server_of
from tests.e2e.support.harness import Lab, Machine, await_health, difference, eventually, snapshot
from tests.e2e.support.ip_families import answers
from tests.e2e.support.kube import items, kubectl, ready
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.pod_network import (
    BRIDGE,
    RANGES,
    deploy_web,
    findings,
    in_pods,
    install_network,
)
from tests.e2e.support.power import boot, power
from tests.e2e.support.verifying import NEED_ADDONS, WITHOUT_POLICIES, verify

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1, balancers=1)]

CONFIG = b"{apiVersion: kubeboot.io/v1alpha1, kind: Cluster, kubeProxy: {mode: iptables}}"
INIT = ("kubeboot", "init", "--pod-network", "none", "--config", "-")
ENDPOINT = "k8s.example.test"
XTABLES_LOCK = "/run/xtables.lock"
"""Every iptables process on a machine uses this lock file, including those of other software."""


@pytest.fixture(scope="module")
def cluster(lab: Lab) -> Lab:
    """Return the machines that become Nodes."""
    return Lab(lab.name, (lab["cp-1"], lab["worker-1"]))


@pytest.fixture(scope="module")
def before(lab: Lab) -> dict[str, dict[str, str]]:
    """Give the load balancer its name, and return a snapshot of each machine."""
    for machine in lab.machines:
        machine.run("sh", "-c", f"echo {lab['lb-1'].address} {ENDPOINT} >>/etc/hosts")
    return {machine.name: snapshot(machine) for machine in lab.machines}


@pytest.fixture(scope="module")
def over_vpn(cluster: Lab, place: Path) -> str:
    """Return the option for a Cluster file as in docs/pod-network.md: only SSH uses the public addresses."""
    key = workstation.variables(cluster)["cp-1"]["ansible_ssh_private_key_file"]
    hosts = [
        {
            "name": machine.name,
            "role": machine.role.replace("_", "-"),
            "address": vpn.ADDRESSES[machine.name],
            "ssh": {
                "host": machine.address,
                "user": "vagrant",
                "keyFile": key,
                "hostKey": machine.run("cat", "/etc/ssh/ssh_host_ed25519_key.pub").out.strip(),
            },
        }
        for machine in cluster.machines
    ]
    path = place / "cluster.yaml"
    path.write_text(json.dumps({"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster", "hosts": hosts}))
    return f"--config={path}"


def check_pods(cp: Machine, worker: Machine, skipped: tuple[str, ...] = NEED_ADDONS) -> None:
    await_health(cp, worker, seconds=300)
    verify(cp, skipped=skipped)


def check_cluster(cp: Machine, worker: Machine, skipped: tuple[str, ...] = NEED_ADDONS) -> None:
    """Assert that the cluster works, and that `init` and `join` change nothing."""
    check_pods(cp, worker, skipped)
    for machine, command in ((cp, ["kubeboot", "init"]), (worker, join_command(cp))):
        assert json.loads(machine.run(*command, "-o", "json").out.splitlines()[-1])["changed"] == 0


def test_nodes_use_their_vpn_addresses(cluster: Lab, cp: Machine, over_vpn: str, tmp_path: Path) -> None:
    vpn.connect(cp, cluster["worker-1"], tmp_path)
    workstation.kubeboot(cluster, "up", over_vpn, f"--bundle={build.bundle_path()}", inventory=None)
    check_pods(*cluster.machines)
    deploy_web(cp)
    assert in_pods(cp, "cat", "/sys/class/net/eth0/mtu") == {str(vpn.MTU - 50)}
    for pod in items(cp, "pods", "-l", "app=web"):
        assert pod["status"]["hostIP"] == vpn.ADDRESSES[pod["spec"]["nodeName"]]


def test_the_pod_network_returns_when_the_vpn_restarts(cluster: Lab, cp: Machine) -> None:
    """The kernel deletes flannel's device together with the VPN's."""
    worker = cluster["worker-1"]
    [pod] = items(cp, "pods", "-l", "app=web", "--field-selector=spec.nodeName=worker-1")
    for machine in (worker, cp):
        machine.run("systemctl", "stop", vpn.UNIT)
        assert "VPN" in findings(machine)["Address"]["hint"]
        machine.run("systemctl", "start", vpn.UNIT)
        took = eventually("the worker's pod", 120, lambda: answers(cp, pod["status"]["podIP"]))
        print(f"pods are reachable {took:.0f} s after the VPN of {machine.name} has started")
    await_health(cp, worker)


def test_the_vpn_may_start_late_at_boot(cluster: Lab, cp: Machine) -> None:
    power(cluster, cp, "kill")
    boot(cluster, cp.name)
    failure = ("grep", "-rq", "cannot assign requested address", "/var/log/pods")
    eventually("etcd to fail without its address", 120, lambda: cp.run(*failure, check=False).code == 0)
    cp.run("systemctl", "start", vpn.UNIT)
    check_pods(*cluster.machines)


def test_down_leaves_the_vpn(cluster: Lab, cp: Machine, over_vpn: str) -> None:
    workstation.kubeboot(cluster, "down", over_vpn, "--yes", inventory=None)
    cp.run("ping", "-c1", vpn.ADDRESSES["worker-1"])
    for machine in cluster.machines:
        machine.run("systemctl", "stop", vpn.UNIT)


@pytest.mark.usefixtures("before")
def test_init_needs_no_load_balancer_but_join_does(lab: Lab, cp: Machine) -> None:
    done = cp.run(*INIT, "--load-balancer", "external", "--control-plane-endpoint", ENDPOINT, stdin=CONFIG)
    assert "install your pod network now" in done.err
    assert ready(cp, f"--server=https://{cp.address}:6443") == {"cp-1": "False"}
    assert done.out.split()[2] == f"{ENDPOINT}:6443"
    refused = lab["worker-1"].run(*done.out.replace(ENDPOINT, cp.address).split(), check=False)
    assert refused.code == 3 and "EndpointUnreachable" in refused.err


def test_clients_use_the_name_of_the_load_balancer(lab: Lab, cp: Machine) -> None:
    worker = lab["worker-1"]
    run_nginx(lab["lb-1"], [cp.address, worker.address])  # The worker stands for an API server that is down.
    assert "without a pod network" in worker.run(*join_command(cp)).err
    assert server_of(worker, "kubelet.conf") == server_of(cp, "admin.conf") == f"https://{ENDPOINT}:6443"
    assert not has_haproxy(cp) and not has_haproxy(worker)
    assert ready(cp) == {"cp-1": "False", "worker-1": "False"}


def test_pods_communicate_over_routed_bridges(cluster: Lab) -> None:
    """These Nodes lack haproxy's image, so `verify` uses their own Perl."""
    install_network(cluster)
    check_cluster(*cluster.machines, WITHOUT_POLICIES)


def test_services_use_iptables_and_flannel_stays_absent(cluster: Lab, cp: Machine) -> None:
    refused = cp.run("kubeboot", "init", "--pod-network", "flannel", check=False)
    assert (refused.code, "KB_IMMUTABLE" in refused.err) == (4, True)
    assert not any("podCIDR" in node["spec"] for node in items(cp, "nodes"))
    assert "flannel" not in kubectl(cp, "get", "all,cm,sa,clusterroles,namespaces", "-A", "-o", "name")
    for machine in cluster.machines:
        assert "KUBE-SVC-" in machine.run("iptables-save", "-t", "nat").out
        assert "kube-proxy" not in machine.run("nft", "list", "tables").out
        places = ("/etc", "/opt", "/run", "/var/lib/cni", "/sys/class/net")
        assert machine.run("find", *places, "-iname", "*flannel*").out == ""


def test_reset_leaves_only_the_bridges_and_routes(lab: Lab, before: dict[str, dict[str, str]]) -> None:
    for name, other in (("worker-1", "cp-1"), ("cp-1", "worker-1")):
        lab[name].run("kubeboot", "reset", "--yes", "--force")
        lab[name].run("ip", "link", "delete", BRIDGE)
        lab[name].run("ip", "route", "delete", RANGES[other])
        left = difference(before[name], snapshot(lab[name]))
        assert [line for line in left if XTABLES_LOCK not in line] == []


def test_pods_of_a_new_cluster_communicate_over_calico(cluster: Lab, cp: Machine) -> None:
    cp.run(*INIT, stdin=CONFIG)
    cluster["worker-1"].run(*join_command(cp))
    calico.install(cluster)
    check_cluster(*cluster.machines)


def test_reset_reports_what_calico_leaves_behind(lab: Lab) -> None:
    done = lab["worker-1"].run("kubeboot", "reset", "--yes")
    assert "vxlan.calico" in done.err and "/var/lib/calico" in done.err
