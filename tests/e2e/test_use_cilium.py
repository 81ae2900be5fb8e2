"""An operator without Helm creates a cluster with Cilium from a bundle, and maintains it.

The cluster has three control planes behind a virtual IP, and each machine has a firewall.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
from lablib import build

from tests.e2e.support import (
    cilium,
    cilium_bundle,
    cilium_operator,
    dns_policy,
    firewalls,
    metadata_service,
    worker_rights,
)
from tests.e2e.support.cilium_operator import WEB_IMAGE, Operator, await_application, serves_application
from tests.e2e.support.harness import Lab, Machine, await_health, eventually, repeatedly
from tests.e2e.support.kube import get, items, kubectl, versions
from tests.e2e.support.power import count_reboots, start_after_reboots
from tests.e2e.support.upgrading import NEW, OLD, deploy_web, require_version
from tests.e2e.support.virtual_ip import VirtualIP

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=3, workers=1, since="1.36"),
]

FIREWALLS = {"cp-1": "nftables", "cp-2": "ufw", "cp-3": "nftables", "worker-1": "firewalld"}
CONTROL_PLANES, NODES = ("cp-1", "cp-2", "cp-3"), len(FIREWALLS)
AGENT = "kube-system/cilium"
AGENT_CHANGES = {
    "ciliumnodes", "ciliumnodes/status", "ciliumidentities", "ciliumendpoints", "ciliumendpoints/status",
    "ciliumbgpnodeconfigs/status", "ciliuml2announcementpolicies/status",
}  # fmt: skip
"""The chart's rights, as docs/security.md lists them."""


host_keeps_its_settings = pytest.fixture(cilium.require_same_host_settings, autouse=True)


@pytest.fixture(scope="module")
def operator(lab: Lab, place: Path) -> Operator:
    return cilium_operator.prepare(lab, place, FIREWALLS)


def test_up_creates_the_cluster_from_a_bundle(lab: Lab, cp: Machine, operator: Operator) -> None:
    balancer = {"virtualIP": {"address": VirtualIP(lab).address}}
    operator.create_from_bundle({"bgpControlPlane": {"enabled": True}}, loadBalancer=balancer)
    assert list(versions(lab).values()) == [OLD] * NODES
    assert VirtualIP(lab).holder() in CONTROL_PLANES
    operator.verify()
    assert not re.search("kube-proxy|flannel|policies", kubectl(cp, "get", "daemonsets", "-A"))
    for machine in lab.machines:
        assert not re.search("table ip kube-proxy|KUBE-SVC", machine.run("nft", "list", "ruleset").out)
        assert not re.search("kube-proxy|flannel", machine.run("crictl", "images").out)


def test_the_dns_proxy_works_behind_each_firewall(lab: Lab, cp: Machine, operator: Operator) -> None:
    with dns_policy.enforced(cp):
        for node in (machine for machine in lab.machines if machine != cp):
            with metadata_service.client_pod(cp, node) as pod:
                dns_policy.require_lookup_to_admit(cp, node, pod)
                if FIREWALLS[node.name] == "firewalld":
                    node.run("nft", "delete", "table", "inet", "kubeboot-firewalld")
                    assert not dns_policy.resolves(cp)
                    operator.run("up")
                    assert dns_policy.resolves(cp)
                    node.run("firewall-cmd", "--reload")  # This removes the agent's iptables rules.
                    eventually("the DNS proxy", 180, lambda: dns_policy.resolves(cp))


def test_the_agents_probes_pass_the_firewalls(cp: Machine) -> None:
    """Four agents probe every 132 seconds, so one that was just restarted may need two rounds to count."""
    status = ("exec", "-n", "kube-system", "daemonset/cilium", "--", "cilium-dbg", "status")
    eventually("the probes", 420, lambda: f"{NODES}/{NODES} reachable" in kubectl(cp, *status))


def test_doctor_and_status_are_clean(lab: Lab, cp: Machine) -> None:
    await_health(*lab.machines)
    for machine in lab.machines:
        found = json.loads(machine.run("kubeboot", "doctor", "-o", "json", check=False).out)["findings"]
        assert [each for each in found if re.search("(?i)cilium|flannel|kube-proxy", str(each))] == []
    assert "cilium" in cp.run("kubeboot", "status").out.lower()


def test_with_bgp_a_worker_has_the_agents_rights_and_not_the_operators(lab: Lab, cp: Machine) -> None:
    worker = lab["worker-1"]
    assert worker_rights.granted(cp, worker, (AGENT,)) == set()
    logins = worker_rights.logins(cp, worker)
    assert [name for name in logins if "cilium" in name] == [AGENT]
    assert worker_rights.changes(cp, worker, logins[AGENT]) == AGENT_CHANGES
    operators = items(cp, "pods", "-n", "kube-system", "-l", "name=cilium-operator")
    nodes = {pod["spec"]["nodeName"] for pod in operators}
    assert len(nodes) == 2 and nodes <= set(CONTROL_PLANES)


def test_an_application_survives_a_reboot_of_every_machine(lab: Lab, cp: Machine, operator: Operator) -> None:
    deploy_web(cp)
    await_application(lab)
    start_after_reboots(lab)
    rounds = list[bool]()
    with repeatedly(lambda: rounds.append(any(serves_application(each) for each in lab.machines)), 0.2):
        operator.run("os", "reboot")
    print(f"{rounds.count(False)} of {len(rounds)} requests failed during the reboots")
    assert all(rounds)
    assert count_reboots(lab, *FIREWALLS) == [1] * NODES
    await_application(lab)
    assert VirtualIP(lab).holder() in CONTROL_PLANES
    for machine in lab.machines:
        firewalls.await_open(machine)
    operator.verify()


def test_a_minor_upgrade_of_kubernetes_keeps_cilium(lab: Lab, cp: Machine, operator: Operator) -> None:
    agents = get(cp, "daemonset/cilium", "-n", "kube-system")["spec"]
    operator.run("upgrade", "apply", "1.37")
    require_version(lab, NEW)
    assert get(cp, "daemonset/cilium", "-n", "kube-system")["spec"] == agents
    await_application(lab)
    operator.verify()


def test_a_backup_is_restored_on_empty_control_planes(lab: Lab, cp: Machine, operator: Operator) -> None:
    backup = str(operator.place / "cluster.backup")
    operator.run("backup", "create", backup)
    kubectl(cp, "create", "configmap", "later")
    planes = [lab[name] for name in reversed(CONTROL_PLANES)]
    for machine in planes:
        machine.run("kubeboot", "reset", "--yes", "--force")
    operator.run("restore", backup)
    assert "later" not in kubectl(cp, "get", "configmaps")
    cilium_bundle.import_images(build.build(), WEB_IMAGE, *planes)
    operator.verify()
    await_application(lab)
    operator.run("plan")


def test_down_leaves_nothing_of_cilium(operator: Operator) -> None:
    operator.assert_down_leaves_nothing()
