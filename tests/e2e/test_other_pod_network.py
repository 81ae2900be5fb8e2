"""A cluster with a user-managed pod network. These tests run in order on the same machines."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.e2e.support.harness import Lab, Machine, difference, eventually, ill, snapshot
from tests.e2e.support.ip_families import WEB
from tests.e2e.support.kube import ADMIN, FETCH, get, kubectl
from tests.e2e.support.on_machine import join_command

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1)]

CONFIG = b"""
apiVersion: kubeboot.io/v1alpha1
kind: Cluster
kubeProxy: {mode: iptables}
"""
INIT = ("kubeboot", "init", "--pod-network", "none")
RANGES = {"cp-1": "10.50.1.0/24", "worker-1": "10.50.2.0/24"}
BRIDGE = "own0"
XTABLES_LOCK = "/run/xtables.lock"
"""Every iptables process on a machine uses this lock file, including those of other software."""
PLUGINS = """
{"cniVersion": "1.0.0", "name": "own", "plugins": [
  {"type": "bridge", "bridge": "%s", "isGateway": true, "hairpinMode": true,
   "ipam": {"type": "host-local", "ranges": [[{"subnet": "%s"}]], "routes": [{"dst": "0.0.0.0/0"}]}},
  {"type": "portmap", "capabilities": {"portMappings": true}}]}
"""


@pytest.fixture(scope="module")
def before(lab: Lab) -> dict[str, dict[str, str]]:
    """Return a snapshot of every machine from before kubeboot ran."""
    return {machine.name: snapshot(machine) for machine in lab.machines}


def install_network(lab: Lab) -> None:
    """Install the bridge plugin, and a static route to the pods of each other machine."""
    for machine in lab.machines:
        config = PLUGINS % (BRIDGE, RANGES[machine.name])
        machine.run("tee", "/etc/cni/net.d/10-own.conflist", stdin=config.encode())
        for other in lab.machines:
            if other != machine:
                machine.run("ip", "route", "add", RANGES[other.name], "via", other.address)


def ready_nodes(cp: Machine) -> list[str]:
    nodes: Any = get(cp, "nodes")["items"]
    conditions = ((node, each) for node in nodes for each in node["status"]["conditions"])
    return [n["metadata"]["name"] for n, c in conditions if c["type"] == "Ready" and c["status"] == "True"]


def test_init_and_join_install_no_pod_network(
    lab: Lab, cp: Machine, before: dict[str, dict[str, str]]
) -> None:
    done = cp.run(*INIT, "--config", "-", stdin=CONFIG)
    assert "install your pod network now" in done.err
    assert "without a pod network" in lab["worker-1"].run(*join_command(cp)).err
    assert ready_nodes(cp) == []


def test_pods_reach_each_other_over_the_user_managed_network(lab: Lab, cp: Machine) -> None:
    install_network(lab)
    eventually("all Nodes are Ready", 60, lambda: len(ready_nodes(cp)) == 2)
    cp.run("kubectl", "--kubeconfig", ADMIN, "apply", "-f", "-", stdin=WEB.encode())
    for workload in ("daemonset/kube-proxy", "deployment/coredns"):
        kubectl(cp, "-n", "kube-system", "rollout", "status", workload, "--timeout=90s")
    kubectl(cp, "rollout", "status", "daemonset/web", "--timeout=90s")
    pods: Any = get(cp, "pods", "-l", "app=web")["items"]
    assert {pod["spec"]["nodeName"] for pod in pods} == set(RANGES)
    for pod in pods:
        fetch = ("kubectl", "--kubeconfig", ADMIN, "exec", pod["metadata"]["name"], "--", *FETCH)
        for each in pods:
            assert "It works" in cp.run(*fetch, f"http://{each['status']['podIP']}").out
        # kube-proxy writes a pod's rules up to a second after the pod is Ready
        by_name = (*fetch, "http://web.default.svc.cluster.local")
        eventually(
            "the Service's answer", 30, lambda ask=by_name: "It works" in cp.run(*ask, check=False).out
        )


def test_services_use_iptables_and_flannel_is_absent(lab: Lab, cp: Machine) -> None:
    for node in get(cp, "nodes")["items"]:
        assert "podCIDR" not in node["spec"]
    objects = kubectl(cp, "get", "all,configmaps,serviceaccounts,clusterroles,namespaces", "-A", "-o", "name")
    assert "flannel" not in objects
    for machine in lab.machines:
        assert "KUBE-SVC-" in machine.run("iptables-save", "-t", "nat").out
        assert "kube-proxy" not in machine.run("nft", "list", "tables").out
        places = ("/etc", "/opt", "/run", "/var/lib/cni", "/sys/class/net")
        assert machine.run("find", *places, "-iname", "*flannel*").out == ""


def test_the_machines_are_healthy_and_the_same_commands_change_nothing(lab: Lab, cp: Machine) -> None:
    assert {machine.name: ill(machine) for machine in lab.machines} == {"cp-1": [], "worker-1": []}
    for machine, command in ((cp, ["kubeboot", "init"]), (lab["worker-1"], join_command(cp))):
        assert json.loads(machine.run(*command, "-o", "json").out.splitlines()[-1])["changed"] == 0
    refused = cp.run("kubeboot", "init", "--pod-network", "flannel", check=False)
    assert (refused.code, "KB_IMMUTABLE" in refused.err) == (4, True)


def test_reset_leaves_only_what_the_user_managed_network_created(
    lab: Lab, before: dict[str, dict[str, str]]
) -> None:
    for name in ("worker-1", "cp-1"):
        lab[name].run("kubeboot", "reset", "--yes", "--force")
        lab[name].run("ip", "link", "delete", BRIDGE)
        for other, subnet in RANGES.items():
            if other != name:
                lab[name].run("ip", "route", "delete", subnet)
        left = [line for line in difference(before[name], snapshot(lab[name])) if XTABLES_LOCK not in line]
        assert left == []
