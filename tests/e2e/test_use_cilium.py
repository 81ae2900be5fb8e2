"""An operator follows the manual's recipe for Cilium, which replaces flannel and kube-proxy."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.e2e.support import charts, cilium, workstation
from tests.e2e.support.harness import TOP, Lab, Machine, await_health, difference, eventually, snapshot
from tests.e2e.support.ip_families import answers
from tests.e2e.support.kube import FETCH, KUBECTL, apply, get, items, kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.pod_network import deploy_web
from tests.e2e.support.verifying import verify

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1)]

HEAD = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n"
SERVICE = "web.default.svc.cluster.local"
EMPTY_SERVICE = """
apiVersion: v1
kind: Service
metadata: {name: empty}
spec: {selector: {app: none}, ports: [{port: 9, protocol: UDP}]}
"""
CONNECT = "import socket, sys; print(socket.socket(type=socket.SOCK_DGRAM).connect_ex((sys.argv[1], 9)))"
"""This sends no packet, so only a program at the socket can know that the Service has no endpoints."""
POLICY = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress: [{from: [{podSelector: {matchLabels: {trusted: "yes"}}}]}]
"""


def recipe(title: str) -> str:
    """Return the manual's block that starts with this comment."""
    (block,) = re.findall(rf"```\n# {title}\n(.*?)```", (TOP / "docs/pod-network.md").read_text(), re.DOTALL)
    return str(block)


@pytest.fixture(scope="module")
def host_settings() -> dict[str, str]:
    return cilium.host_settings()


@pytest.fixture(autouse=True)
def host_keeps_its_settings(host_settings: dict[str, str]) -> Iterator[None]:
    yield
    assert cilium.host_settings() == host_settings


@pytest.fixture(scope="module")
def before(lab: Lab) -> dict[str, dict[str, str]]:
    """Prepare the machines for Cilium, and return a snapshot of each."""
    for machine in lab.machines:
        cilium.prepare(machine)
    return {machine.name: snapshot(machine) for machine in lab.machines}


def await_agents(cp: Machine) -> None:
    kubectl(cp, "-n", "kube-system", "rollout", "status", "daemonset/cilium", "--timeout=600s")
    kubectl(cp, "wait", "nodes", "--all", "--for=condition=Ready", "--timeout=120s")


def web_pods(cp: Machine) -> dict[str, tuple[str, str]]:
    """Return the name and the address of the web server on each Node."""
    pods = items(cp, "pods", "-l", "app=web")
    return {pod["spec"]["nodeName"]: (pod["metadata"]["name"], pod["status"]["podIP"]) for pod in pods}


def reaches(cp: Machine, pod: str, host: str) -> bool:
    return cp.run(*KUBECTL, "exec", pod, "--", *FETCH, f"http://{host}", check=False).code == 0


@pytest.mark.usefixtures("before")
def test_one_init_creates_the_cluster_with_cilium(cp: Machine, place: Path) -> None:
    values = yaml.safe_load(recipe("cilium.yaml")) | cilium.lab_values()
    with charts.helm_in(place):
        charts.give(cp, "cilium", cilium.chart(place / "chart"), values, "--namespace", "kube-system")
    cp.run("mv", "/root/addons", "/srv/addons")
    cp.put("/srv/cluster.yaml", (HEAD + recipe("in cluster.yaml")).encode())
    cilium.images()  # The kubelet would wait longer and longer for images that are still being built.
    cp.run("kubeboot", "init", "--config", "/srv/cluster.yaml")
    cilium.import_images(cp)
    await_agents(cp)
    kubectl(cp, "-n", "kube-system", "rollout", "status", "deployment", "--timeout=300s")
    assert not re.search("kube-proxy|flannel", kubectl(cp, "get", "daemonsets", "-A", "-o", "name"))


def test_services_at_socket_level_stay_within_the_machine(lab: Lab, cp: Machine) -> None:
    """The worker has not joined yet. A program at the top of the host's cgroups would affect it too."""
    assert len({cilium.cgroup_root(machine) for machine in lab.machines}) == len(lab.machines)
    apply(cp, EMPTY_SERVICE)
    connect = ("python3", "-c", CONNECT, get(cp, "service", "empty")["spec"]["clusterIP"])
    eventually("Cilium to refuse the connection", 60, lambda: int(cp.run(*connect).out) != 0)
    assert int(lab["worker-1"].run(*connect).out) == 0


def test_pods_on_different_machines_reach_each_other(lab: Lab, cp: Machine) -> None:
    lab["worker-1"].run(*join_command(cp))
    cilium.import_images(lab["worker-1"])
    await_agents(cp)
    deploy_web(cp)
    pods = web_pods(cp)
    assert sorted(pods) == ["cp-1", "worker-1"]
    for name, _ in pods.values():
        for _, address in pods.values():
            eventually(f"{address} to answer {name}", 60, lambda n=name, a=address: reaches(cp, n, a))


def test_a_service_and_dns_work_without_kube_proxy(lab: Lab, cp: Machine) -> None:
    for name, _ in web_pods(cp).values():
        eventually(f"the Service to answer {name}", 60, lambda n=name: reaches(cp, n, SERVICE))
    for machine in lab.machines:
        assert answers(machine, get(cp, "service", "web")["spec"]["clusterIP"])
        assert not re.search("table ip kube-proxy|KUBE-SVC", machine.run("nft", "list", "ruleset").out)


def test_a_network_policy_is_enforced(cp: Machine) -> None:
    pods = web_pods(cp)
    client, server = pods["cp-1"][0], pods["worker-1"][1]
    apply(cp, POLICY)
    eventually("the policy to block the pod", 60, lambda: not reaches(cp, client, server))
    assert not reaches(cp, client, server)
    kubectl(cp, "label", "pod", client, "trusted=yes")
    eventually("the policy to admit the trusted pod", 90, lambda: reaches(cp, client, server))
    kubectl(cp, "delete", "networkpolicy", "web")


def test_verify_passes_and_a_second_init_changes_nothing(lab: Lab, cp: Machine) -> None:
    await_health(*lab.machines)
    verify(cp)
    again = cp.run("kubeboot", "init", "--config", "/srv/cluster.yaml", "-o", "json")
    assert json.loads(again.out.splitlines()[-1])["changed"] == 0


def test_reset_and_down_leave_ciliums_datapath(lab: Lab, before: dict[str, dict[str, str]]) -> None:
    """kubeboot did not install this pod network, so docs/pod-network.md tells the user to reboot."""
    assert "cilium_host" in lab["worker-1"].run("kubeboot", "reset", "--yes").err
    workstation.kubeboot(lab, "down", "--yes")
    for machine in lab.machines:
        left = difference(before[machine.name], snapshot(machine))
        print(machine.name, *(line for line in left if "files: /run/cilium/" not in line), sep="\n")
        assert {"+ links: cilium_vxlan", "+ mounts: /run/cilium/cgroupv2 cgroup2"} <= set(left)
        assert "cil_sock4_connect" in machine.run("find", "/sys/fs/bpf").out
