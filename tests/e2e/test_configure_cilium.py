"""An operator changes Cilium's values, uses addons with it, and hands it over to Helm.

Afterwards, the same machines get a cluster with flannel, and then one with an imported chart.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml
from lablib import build, machine_share

from tests.e2e.support import (
    addons,
    charts,
    cilium,
    cilium_bundle,
    cilium_operator,
    component_programs,
    firewalls,
    gateway,
    metadata_service,
)
from tests.e2e.support.addon_uses import closes_stores
from tests.e2e.support.cilium_operator import WEB_IMAGE, Operator, await_application
from tests.e2e.support.harness import TOP, Lab, Machine, await_health, eventually
from tests.e2e.support.kube import get, items, kubectl, ready
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.traffic import using
from tests.e2e.support.upgrading import OLD, deploy_web
from tests.e2e.support.verifying import NEED_ADDONS, WITHOUT_POLICIES, verify

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1, since="1.36")]

HEAD = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n"
FIREWALLS = {"cp-1": "nftables", "worker-1": "firewalld"}
NODES = len(FIREWALLS)
FEATURES = {name: {"enabled": True} for name in ("hubble", "bgpControlPlane", "gatewayAPI")}
AGENTS = "k8s-app=cilium"
CONNECT = "import socket, sys; print(socket.socket(type=socket.SOCK_DGRAM).connect_ex((sys.argv[1], 9)))"
"""This sends no packet, so only a program at the socket can know that the Service has no endpoints."""


host_keeps_its_settings = pytest.fixture(cilium.require_same_host_settings, autouse=True)


@pytest.fixture(scope="module")
def operator(lab: Lab, place: Path) -> Operator:
    return cilium_operator.prepare(lab, place, FIREWALLS)


def certificates(cp: Machine) -> list[dict[str, str]]:
    names = ("cilium-ca", "hubble-server-certs")
    return [get(cp, "secret", name, "-n", "kube-system")["data"] for name in names]


def cilium_pods(cp: Machine, selector: str = "app.kubernetes.io/part-of=cilium") -> dict[str, int]:
    """Return the restart count of each agent and operator."""
    pods = items(cp, "pods", "-n", "kube-system", "-l", selector)
    return {pod["metadata"]["name"]: pod["status"]["containerStatuses"][0]["restartCount"] for pod in pods}


def hubble_states(cp: Machine) -> list[str]:
    """Ask each running agent."""
    agents = kubectl(cp, "get", "pods", "-n", "kube-system", "-l", AGENTS, "-o", "name").split()
    status = ("-n", "kube-system", "--", "cilium-dbg", "status", "-o", "json")
    return [json.loads(kubectl(cp, "exec", name, *status))["hubble"]["state"] for name in agents]


def test_up_creates_the_cluster_from_a_bundle(operator: Operator) -> None:
    operator.create_from_bundle({})
    operator.verify()


def test_a_pod_cannot_read_the_logs(lab: Lab, cp: Machine) -> None:
    names = ("local-path", "victoria-logs")
    for name in names:
        addons.enable(cp, name)
    closes_stores(cp, lab["worker-1"], ("victoria-logs",))
    for name in reversed(names):
        addons.disable(cp, name, "--delete-volumes")
    for machine in lab.machines:  # Even `down` would leave these.
        machine.run("rm", "-rf", "/opt/local-path-provisioner", "/var/lib/vlagent")


def test_bpf_host_routing_does_not_bypass_the_block_of_the_metadata_service(
    lab: Lab, cp: Machine, operator: Operator
) -> None:
    addresses = [metadata_service.address(cp)]
    for is_on in (True, False):
        values = cilium.lab_values()
        values["bpf"]["masquerade"] = is_on or None
        networking = {"blockMetadata": is_on, "metadataAddresses": addresses}
        operator.configure(addons={"cilium": {"values": values}}, networking=networking)
        operator.run("up")
        assert metadata_service.has_bpf_host_routing(cp, lab["worker-1"]) == is_on
        metadata_service.require_block(cp, lab["worker-1"], is_blocked=is_on)
    operator.configure_cilium({})


def test_a_second_up_needs_neither_helm_nor_the_chart(operator: Operator, tmp_path: Path) -> None:
    shutil.rmtree(operator.place / "cache", ignore_errors=True)
    (tmp_path / "site").mkdir()
    hosts = {path.partition("/")[0] for path in (cilium_bundle.CHART, cilium_bundle.HELM)}
    for entry in cilium_bundle.directory().iterdir():
        if entry.name not in hosts:
            (tmp_path / "site" / entry.name).symlink_to(entry)
    operator.assert_up_changes_nothing("--bundle", str(tmp_path / "site"))


def test_a_changed_value_reaches_the_agents(cp: Machine, operator: Operator) -> None:
    operator.configure_cilium(FEATURES)
    plan = operator.run("plan", "-v", code=10).out
    assert "enable-hubble" in plan and hubble_states(cp) == ["Disabled"] * NODES
    assert "GatewayClass" in operator.run("up").err, "the cluster lacks that kind"
    eventually("Hubble", 60, lambda: hubble_states(cp) == ["Ok"] * NODES)
    operator.verify()
    operator.run("plan")


def test_the_gateway_class_follows_its_definition(cp: Machine, operator: Operator) -> None:
    source = component_programs.module_files("cilium", "sigs.k8s.io/gateway-api") / "config/crd/standard"
    texts = (file.read_bytes() for file in sorted(source.glob("*.yaml")))
    definitions = b"\n---\n".join(text for text in texts if b"kind: CustomResourceDefinition" in text)
    before = cilium_pods(cp, AGENTS), certificates(cp)
    kubectl(cp, "apply", "--server-side", "-f", "-", stdin=definitions)
    kubectl(cp, "wait", "--for=condition=Established", "-f", "-", stdin=definitions)
    operator.run("up")
    kubectl(cp, "wait", "--for=condition=Accepted", "gatewayclass/cilium", "--timeout=180s")
    operator.assert_up_changes_nothing()
    kubectl(cp, "delete", "-f", "-", stdin=definitions)  # The addon `gateway` has older ones.
    operator.run("up")
    assert (cilium_pods(cp, AGENTS), certificates(cp)) == before


def test_a_removed_worker_is_free_of_cilium_and_joins_again(
    lab: Lab, cp: Machine, operator: Operator
) -> None:
    """A program at the top of the host's cgroups would also affect the sockets of the removed worker."""
    worker = lab["worker-1"]
    kubectl(cp, "create", "service", "clusterip", "empty", "--tcp=9")
    kubectl(cp, "patch", "service/empty", "--type=merge", "-p", "spec: {ports: [{port: 9, protocol: UDP}]}")
    connect = ("python3", "-c", CONNECT, get(cp, "service", "empty")["spec"]["clusterIP"])
    eventually("Cilium to refuse the connection", 60, lambda: int(worker.run(*connect).out) != 0)
    cp.run("kubeboot", "node", "remove", worker.name)
    worker.run("kubeboot", "reset", "--yes")
    assert worker.name not in kubectl(cp, "get", "ciliumnodes")
    assert int(worker.run(*connect).out) == 0 and int(cp.run(*connect).out) != 0
    assert len({cilium.cgroup_root(machine) for machine in lab.machines}) == NODES
    worker.run(*join_command(cp))
    assert list(ready(cp).values()) == ["True"] * NODES
    cilium_bundle.import_images(build.build(), WEB_IMAGE, worker)
    operator.verify()


def test_metallb_and_the_gateway_answer_from_outside(cp: Machine, operator: Operator) -> None:
    addons.enable(cp, "metallb", f"--set=addresses=[{addons.free_addresses(cp)}]")
    address = gateway.enable(cp)[0]
    assert address.startswith(addons.free_addresses(cp).partition("-")[0])
    gateway.assert_client_address_is_kept(cp, address.partition(":")[0])
    operator.verify(skipped=("volume",))


def test_helm_takes_cilium_over_without_interrupting_traffic(
    lab: Lab, cp: Machine, operator: Operator
) -> None:
    operator.configure_cilium(FEATURES, managed=False)
    values, kubeconfig = operator.place / "values.yaml", operator.place / "admin.conf"
    kubeconfig.write_text(cp.run("kubeboot", "kubeconfig").out)
    chart = cilium_bundle.directory() / cilium_bundle.CHART
    helm = (cilium_bundle.helm(), "upgrade", "--install", "cilium", chart, "--namespace", "kube-system")
    helm += ("--kubeconfig", kubeconfig, "--values", values, "--wait")
    deploy_web(cp)
    await_application(lab)
    web = items(cp, "pods", "-l", "app=web")
    addresses = {pod["spec"]["nodeName"]: pod["status"]["podIP"] for pod in web}
    client, server = sorted(addresses)[:2]
    pod = lab[client].run("pgrep", "--newest", "apache2|httpd").out.strip()
    running = cilium_pods(cp), certificates(cp)
    with using(lab[client], "web", f"http://{addresses[server]}/", "5", network_of=pod) as seen:
        operator.run("up")
        values.write_text(operator.run("addon", "show", "cilium", "--print-values").out)
        subprocess.run((*helm, "--take-ownership"), check=True)
        operator.assert_up_changes_nothing()
        assert (cilium_pods(cp), certificates(cp)) == running
        subprocess.run((*helm, "--set", "hubble.enabled=false"), check=True)
        operator.assert_up_changes_nothing()
    print(f"{len(seen.good)} requests between pods, longest gap {seen.gap:.1f} s")
    assert seen.failed == [] and len(seen.good) > 100
    assert hubble_states(cp) == ["Disabled"] * NODES
    assert "hubble-listen-address" not in get(cp, "configmap/cilium-config", "-n", "kube-system")["data"]
    operator.verify(skipped=("volume",))
    await_health(*lab.machines)


def test_down_leaves_nothing_of_cilium(operator: Operator) -> None:
    operator.assert_down_leaves_nothing()


def test_flannel_then_works_without_a_reboot(lab: Lab, cp: Machine, operator: Operator) -> None:
    for machine in lab.machines:
        firewalls.stop(machine, FIREWALLS[machine.name])
    machine_share.give_bundle(lab.name, build.build(since=cilium_bundle.SINCE))
    operator.configure()
    operator.create("flannel")
    verify(cp, skipped=WITHOUT_POLICIES)
    for network, seconds in operator.seconds.items():
        print(f"`up` creates {NODES} Nodes of {OLD} with {network} in {seconds:.0f} s")
    operator.run("down", "--yes")


def recipe(title: str) -> str:
    """Return the manual's block that starts with this comment."""
    (block,) = re.findall(rf"```\n# {title}\n(.*?)```", (TOP / "docs/pod-network.md").read_text(), re.DOTALL)
    return str(block)


def test_an_imported_chart_named_cilium_still_works(cp: Machine, place: Path) -> None:
    values = yaml.safe_load(recipe("cilium.yaml")) | cilium.lab_values() | {"envoy": {"enabled": False}}
    chart = cilium_bundle.directory() / cilium_bundle.CHART
    with charts.helm_in(place):
        charts.give(cp, "cilium", chart, values, "--namespace", "kube-system")
    cp.run("mv", "/root/addons", "/srv/addons")
    cp.put("/srv/cluster.yaml", (HEAD + recipe("in cluster.yaml")).encode())
    cp.run("kubeboot", "init", "--config", "/srv/cluster.yaml")
    cilium_bundle.import_images(place / "site.bundle", "quay.io/cilium/", cp)
    kubectl(cp, "-n", "kube-system", "rollout", "status", "daemonset/cilium", "--timeout=300s")
    kubectl(cp, "-n", "kube-system", "rollout", "status", "deployment", "--timeout=300s")
    verify(cp, skipped=(*NEED_ADDONS, "across-nodes"))
