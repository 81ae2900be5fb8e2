"""An operator provides the network: first nginx for the API and routed bridges for pods, and later Calico."""

from __future__ import annotations

import json

import pytest

from tests.e2e.support import calico
from tests.e2e.support.balancers import has_haproxy, run_nginx, server_of
from tests.e2e.support.harness import Lab, Machine, await_health, difference, eventually, snapshot
from tests.e2e.support.kube import apply, items, kubectl, ready
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.pod_network import BRIDGE, RANGES, deploy_web, install_network, reaches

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


@pytest.fixture(scope="module", autouse=True)
def before(lab: Lab) -> dict[str, dict[str, str]]:
    """Give the load balancer its name, and return a snapshot of each machine."""
    for machine in lab.machines:
        machine.run("sh", "-c", f"echo {lab['lb-1'].address} {ENDPOINT} >>/etc/hosts")
    return {machine.name: snapshot(machine) for machine in lab.machines}


def check_cluster(cp: Machine, worker: Machine) -> None:
    """Assert that pods reach each other and a Service, and that `init` and `join` change nothing."""
    deploy_web(cp)
    assert ready(cp) == {"cp-1": "True", "worker-1": "True"}
    pods = {pod["spec"]["nodeName"]: pod["status"]["podIP"] for pod in items(cp, "pods", "-l", "app=web")}
    for host in (pods["cp-1"], pods["worker-1"], "web.default.svc.cluster.local"):
        eventually(f"a response from {host}", 120, lambda host=host: reaches(cp, host))
    await_health(cp, worker)
    for machine, command in ((cp, ["kubeboot", "init"]), (worker, join_command(cp))):
        assert json.loads(machine.run(*command, "-o", "json").out.splitlines()[-1])["changed"] == 0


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
    install_network(cluster)
    check_cluster(*cluster.machines)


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


def test_calico_enforces_network_policies(cp: Machine) -> None:
    server = items(cp, "pods", "-l", "app=web")[0]["status"]["podIP"]
    assert reaches(cp, server)
    policy = "metadata: {name: deny}\nspec: {podSelector: {}, policyTypes: [Ingress]}"
    apply(cp, f"apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\n{policy}")
    eventually("the policy to take effect", 60, lambda: not reaches(cp, server))


def test_reset_reports_what_calico_leaves_behind(lab: Lab) -> None:
    done = lab["worker-1"].run("kubeboot", "reset", "--yes")
    assert "vxlan.calico" in done.err and "/var/lib/calico" in done.err
