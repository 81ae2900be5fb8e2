"""A cluster with a dedicated load balancer is created by hand, behind nftables, ufw and firewalld.

Each firewall is detected, opened on request, reopened after a reload, and restored by `reset`.
"""

from __future__ import annotations

import pytest

from tests.e2e.support import firewalls, open_ports
from tests.e2e.support.balancers import addresses, has_haproxy, server_of
from tests.e2e.support.harness import Lab, Machine, await_health, difference, eventually
from tests.e2e.support.kube import apply, kubectl, ready
from tests.e2e.support.on_machine import init, servers
from tests.e2e.support.pod_network import findings, follow
from tests.e2e.support.power import power

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=2, workers=1, balancers=1),
]

FIREWALLS = {"cp-1": "nftables", "cp-2": "ufw", "worker-1": "firewalld", "lb-1": "nftables"}
AS_BALANCER = ("kubectl", "--kubeconfig", "/etc/kubernetes/load-balancer.conf")
READ_ENDPOINTS = (*AS_BALANCER, "get", "endpointslices", "kubernetes", "-n", "default")
Joins = dict[str, list[str]]
HOST_PORTS = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: owned, labels: {test: host-ports}}
spec:
  selector: {matchLabels: {app: owned}}
  template:
    metadata: {labels: {app: owned, test: host-ports}}
    spec:
      nodeSelector: {kubernetes.io/hostname: worker-1}
      containers:
      - {name: httpd, image: "httpd:2.4-alpine", ports: [{containerPort: 80, hostPort: 8088}]}
---
apiVersion: v1
kind: Pod
metadata: {name: alone, labels: {test: host-ports}}
spec:
  nodeName: worker-1
  containers:
  - {name: httpd, image: "httpd:2.4-alpine", ports: [{containerPort: 80, hostPort: 8089}]}
"""


@pytest.fixture(scope="module", autouse=True)
def before(lab: Lab) -> dict[str, dict[str, str]]:
    """Start the firewalls, and return the state of each machine."""
    for name, firewall in FIREWALLS.items():
        firewalls.start(lab[name], firewall)
    return {machine.name: firewalls.picture(machine) for machine in lab.machines}


@pytest.fixture(scope="module")
def joins(lab: Lab, cp: Machine) -> Joins:
    """Create the cluster, and return the join command of each other machine."""
    balancer = ("--load-balancer", "machines", "--control-plane-endpoint", f"{lab['lb-1'].address}:8443")
    return dict(zip(("worker-1", "cp-2", "lb-1"), init(cp, "--open-firewall", *balancer), strict=True))


def test_preflight_detects_each_firewall(lab: Lab, cp: Machine) -> None:
    for name, firewall in FIREWALLS.items():
        assert firewalls.findings(lab[name]) == {f"Firewall-{firewall}"}
    preview = cp.run("kubeboot", "init", "--open-firewall", "--dry-run")
    assert "which opens inet filter input, inet filter forward" in preview.out + preview.err


def test_init_succeeds_before_the_load_balancer_exists(lab: Lab, cp: Machine, joins: Joins) -> None:
    assert ready(cp) == {"cp-1": "True"} and not has_haproxy(cp)
    assert joins["worker-1"][2] == joins["cp-2"][2] == f"{lab['lb-1'].address}:8443"
    assert joins["lb-1"][2] == f"{cp.address}:6443"


def test_the_load_balancer_joins_without_becoming_a_node(lab: Lab, cp: Machine, joins: Joins) -> None:
    lab["lb-1"].run(*joins["lb-1"])
    assert servers(lab["lb-1"]) == addresses(lab, "cp-1")
    assert "lb-1" not in ready(cp)
    again = lab["lb-1"].run(*joins["lb-1"])
    assert "nothing" in again.err + again.out


def test_the_load_balancer_may_read_only_the_api_endpoints(lab: Lab, cp: Machine) -> None:
    run = lab["lb-1"].run
    assert cp.address in run(*READ_ENDPOINTS).out
    for kind in ("nodes", "pods -A", "secrets -n kube-system", "endpointslices -A", "cm -n kube-system"):
        assert "Forbidden" in run(*AS_BALANCER, "get", *kind.split(), check=False).err, kind
    refused = run(*AS_BALANCER, "create", "token", "default", check=False)
    assert refused.code != 0 and "forbidden" in refused.err.lower()


def test_the_other_machines_join_through_the_load_balancer(lab: Lab, cp: Machine, joins: Joins) -> None:
    own_settings = firewalls.change_runtime_settings(lab["worker-1"])
    for name in ("cp-2", "worker-1"):
        lab[name].run(*joins[name])
    assert firewalls.runtime_settings(lab["worker-1"]) == own_settings
    assert server_of(lab["worker-1"], "kubelet.conf") == f"https://{lab['lb-1'].address}:8443"
    assert not has_haproxy(lab["worker-1"])
    assert ready(cp) == dict.fromkeys(("cp-1", "cp-2", "worker-1"), "True")
    eventually("both API servers", 150, lambda: servers(lab["lb-1"]) == addresses(lab, "cp-1", "cp-2"))
    for machine in lab.machines:
        assert firewalls.findings(machine) == set()
        machine.run("kubeboot", "doctor")


def test_the_opened_vxlan_port_accepts_only_nodes(lab: Lab) -> None:
    for name, peer in (("cp-1", "cp-2"), ("cp-2", "worker-1"), ("worker-1", "cp-1")):
        lab[name].run("systemctl", "reload", "kubeboot-firewall")  # All of the cluster's tables exist now.
        assert open_ports.VXLAN in open_ports.reached(lab[peer], lab[name])
        open_ports.check_outsider(lab["lb-1"], lab[name])


def test_rules_that_bypass_network_policies_are_reported_and_removed(cp: Machine) -> None:
    cp.run("nft", "-f", "-", stdin=firewalls.OPENED_POLICY_CHAIN)
    follow(cp, findings(cp)["FirewallBypass"])
    assert "kubeboot" not in cp.run("nft", "list", "table", "inet", "kube-network-policies").out


def test_the_load_balancer_renews_its_token(lab: Lab, cp: Machine) -> None:
    run, path = lab["lb-1"].run, "/etc/kubernetes/load-balancer.token"
    token = run("cat", path).out
    run("touch", "-d", "2 hours ago", path)
    run("systemctl", "start", "kubeboot-backends.service")
    eventually("a new token", 120, lambda: run("cat", path).out != token)
    assert run("stat", "-c", "%a", path).out.strip() == "600"
    assert cp.address in run(*READ_ENDPOINTS).out


def test_a_restarted_firewall_is_reopened_automatically(lab: Lab) -> None:
    lab["cp-2"].run("ufw", "reload")
    lab["worker-1"].run("firewall-cmd", "--reload")
    for name, firewall in FIREWALLS.items():
        lab[name].run("systemctl", "restart", firewall)
        firewalls.await_open(lab[name])


def test_init_and_join_reopen_rules_that_were_loaded_by_hand(lab: Lab, joins: Joins) -> None:
    for name, command in {"cp-1": ["kubeboot", "init", "--open-firewall"], "lb-1": joins["lb-1"]}.items():
        lab[name].run("nft", "-f", "/etc/nftables.conf")
        assert firewalls.findings(lab[name]) == {"Firewall-policy"}
        preview = lab[name].run(*command, "--dry-run")
        assert "after a firewall reload" in preview.out + preview.err
        lab[name].run(*command)
        assert firewalls.findings(lab[name]) == set()


def test_host_ports_answer_again_after_a_flush_and_the_printed_fix(lab: Lab, cp: Machine) -> None:
    worker = lab["worker-1"]  # The other machines have Docker's rules, which their reset must keep.

    def open_host_ports() -> list[int]:
        ask = ("curl", "-sf", "-m", "3")
        urls = {port: f"http://{worker.address}:{port}/" for port in (8088, 8089)}
        return [port for port, url in urls.items() if lab["lb-1"].run(*ask, url, check=False).code == 0]

    def lost() -> list[dict[str, str]]:
        return [each for name, each in sorted(findings(worker).items()) if name.startswith("HostPortRules-")]

    apply(cp, HOST_PORTS)
    eventually("the host ports", 180, lambda: open_host_ports() == [8088, 8089])
    kubectl(cp, "wait", "--for=condition=Ready", "pods", "-l", "test=host-ports", "--timeout=60s")
    assert lost() == []
    worker.run("nft", "flush", "ruleset")
    worker.run("systemctl", "restart", "firewalld")
    firewalls.await_open(worker)
    assert open_host_ports() == []
    alone, owned = lost()
    assert "default/alone" in alone["message"] and "8089/tcp" in alone["message"]
    assert "default/owned-" in owned["message"] and "8088/tcp" in owned["message"]
    for finding in (alone, owned):
        follow(cp, {"hint": f"cd $(mktemp -d); {finding['hint']}"})
    eventually("the host ports of the new pods", 180, lambda: open_host_ports() == [8088, 8089])
    assert lost() == []
    kubectl(cp, "delete", "deployments,pods", "-l", "test=host-ports", "--cascade=foreground")


def test_the_load_balancer_recovers_after_a_power_loss(lab: Lab) -> None:
    for verb in ("kill", "start"):
        power(lab, lab["lb-1"], verb)
    url = f"https://{lab['lb-1'].address}:8443/readyz"
    ask = ("curl", "-sS", "-m", "2", "--cacert", "/etc/kubernetes/pki/ca.crt", url)
    eventually("the API", 120, lambda: lab["worker-1"].run(*ask, check=False).out == "ok")
    await_health(*lab.machines)


@pytest.mark.parametrize("name", ["worker-1", "cp-2", "lb-1", "cp-1"])
def test_reset_restores_the_machine(lab: Lab, before: dict[str, dict[str, str]], name: str) -> None:
    lab[name].run("kubeboot", "reset", "--yes", *(() if name == "lb-1" else ("--force",)))
    left = difference(before[name], firewalls.picture(lab[name]))
    assert all("127.0.0.11" in line for line in left), "\n".join(left)  # Docker's DNS ports change at a boot.
