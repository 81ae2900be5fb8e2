"""An operator without Helm creates a cluster with Cilium from a bundle, operates it, and hands Cilium over.

The cluster has three control planes behind a virtual IP, and each machine has a firewall. Afterwards, the
same machines get a cluster with flannel, and then one with an imported chart.
"""

from __future__ import annotations

import dataclasses
import json
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from lablib import build

from tests.e2e.support import (
    addons,
    adoption,
    charts,
    cilium,
    cilium_bundle,
    component_programs,
    dns_policy,
    firewalls,
    gateway,
    metadata_service,
    worker_rights,
    workstation,
)
from tests.e2e.support.addon_uses import closes_stores
from tests.e2e.support.harness import (
    TOP,
    Done,
    Lab,
    Machine,
    await_health,
    difference,
    eventually,
    repeatedly,
    snapshot,
)
from tests.e2e.support.kube import get, items, kubectl, ready, versions
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.power import count_reboots, start_after_reboots
from tests.e2e.support.restoring import PASSPHRASE
from tests.e2e.support.traffic import using
from tests.e2e.support.upgrading import NEW, OLD, deploy_web, require_version
from tests.e2e.support.verifying import NEED_ADDONS, WITHOUT_POLICIES, verify
from tests.e2e.support.virtual_ip import VirtualIP

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=3, workers=1, since="1.36"),
]

HEAD = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n"
FIREWALLS = {"cp-1": "nftables", "cp-2": "ufw", "cp-3": "nftables", "worker-1": "firewalld"}
CONTROL_PLANES, NODES = ("cp-1", "cp-2", "cp-3"), len(FIREWALLS)
FEATURES = {name: {"enabled": True} for name in ("hubble", "bgpControlPlane", "gatewayAPI")}
WEB_IMAGE = "docker.io/library/httpd:"
AGENT, AGENTS = "kube-system/cilium", "k8s-app=cilium"
AGENT_CHANGES = {
    "ciliumnodes", "ciliumnodes/status", "ciliumidentities", "ciliumendpoints", "ciliumendpoints/status",
    "ciliumbgpnodeconfigs/status", "ciliuml2announcementpolicies/status",
}  # fmt: skip
"""The chart's rights, as docs/security.md lists them."""
OTHERS_FILES = re.compile(r"files: /(run/xtables\.lock|run/cluster[-_]user|var/lib/etcd-snapshots/before-)")
"""The lock that all users of iptables share, the client that measured traffic, and the upgrade's snapshot."""
CONNECT = "import socket, sys; print(socket.socket(type=socket.SOCK_DGRAM).connect_ex((sys.argv[1], 9)))"
"""This sends no packet, so only a program at the socket can know that the Service has no endpoints."""


@dataclasses.dataclass
class Operator:
    """A user at a workstation without Helm. `seconds`: the time to create a cluster, by pod network."""

    lab: Lab
    place: Path
    seconds: dict[str, float] = dataclasses.field(default_factory=dict)

    @property
    def config(self) -> str:
        return str(self.place / "cluster.yaml")

    def configure(self, **fields: object) -> None:
        artifacts = {"cacheDir": str(self.place / "cache")}
        adoption.write_config(Path(self.config), artifacts=artifacts, **fields)

    def configure_cilium(self, values: dict[str, Any], **options: object) -> None:
        self.configure(addons={"cilium": {"values": cilium.lab_values() | values, **options}})

    def run(self, *argv: str, code: int = 0) -> Done:
        given, path = (*argv, "--config", self.config), cilium_bundle.path_without_helm()
        return workstation.kubeboot(self.lab, *given, code=code, PATH=path, **PASSPHRASE)

    def create(self, network: str) -> None:
        began = time.monotonic()
        self.run("up", "--pod-network", network, "--kubernetes-version", OLD)
        self.seconds[network] = time.monotonic() - began

    def assert_up_changes_nothing(self, *flags: str) -> None:
        output = self.run("up", "-v", *flags).err
        assert f"machines: {NODES} unchanged" in output, output


@pytest.fixture(scope="module")
def operator(lab: Lab, place: Path) -> Operator:
    return Operator(lab, place)


@pytest.fixture(scope="module")
def host_settings() -> dict[str, str]:
    return cilium.host_settings()


@pytest.fixture(autouse=True)
def host_keeps_its_settings(host_settings: dict[str, str]) -> Iterator[None]:
    yield
    assert cilium.host_settings() == host_settings


@pytest.fixture(scope="module")
def before(lab: Lab) -> dict[str, dict[str, str]]:
    """Prepare the machines for Cilium, start their firewalls, and return a snapshot of each."""
    for machine in lab.machines:
        cilium.prepare(machine)
        firewalls.start(machine, FIREWALLS[machine.name])
    lab["cp-1"].run(
        "nft", f"add rule inet filter input ip daddr {metadata_service.address(lab['cp-1'])} accept"
    )
    return {machine.name: snapshot(machine) for machine in lab.machines}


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


def serves_application(machine: Machine) -> bool:
    """Return whether the machine's NodePort answers the test host."""
    return gateway.answers(f"{machine.address}:30080", "web").startswith("200")


def await_application(lab: Lab) -> None:
    kubectl(lab["cp-1"], "rollout", "status", "deployment/web", "--timeout=180s")
    eventually("all NodePorts", 60, lambda: all(map(serves_application, lab.machines)))


def test_up_creates_the_cluster_from_a_bundle(lab: Lab, cp: Machine, operator: Operator, before: Any) -> None:
    values, balancer = {"values": cilium.lab_values()}, {"virtualIP": {"address": VirtualIP(lab).address}}
    operator.configure(addons={"cilium": values}, loadBalancer=balancer, openFirewall=True)
    bundle = cilium_bundle.create(operator.place / "site.bundle", operator.config, cilium_bundle.directory())
    cilium_bundle.give(lab, bundle)
    operator.create("cilium")
    assert list(versions(lab).values()) == [OLD] * NODES
    assert VirtualIP(lab).holder() in CONTROL_PLANES
    verify(cp)
    assert not re.search("kube-proxy|flannel|policies", kubectl(cp, "get", "daemonsets", "-A"))
    for machine in lab.machines:
        assert not re.search("table ip kube-proxy|KUBE-SVC", machine.run("nft", "list", "ruleset").out)
        assert not re.search("kube-proxy|flannel", machine.run("crictl", "images").out)


def test_the_dns_proxy_works_behind_each_firewall(lab: Lab, cp: Machine, operator: Operator) -> None:
    others = [machine for machine in lab.machines if machine != cp]
    cilium_bundle.import_images(build.build(), WEB_IMAGE, *others)
    with dns_policy.enforced(cp):
        for node in others:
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
    status = ("exec", "-n", "kube-system", "daemonset/cilium", "--", "cilium-dbg", "status")
    eventually("the probes", 180, lambda: f"{NODES}/{NODES} reachable" in kubectl(cp, *status))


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


def test_doctor_and_status_are_clean(lab: Lab, cp: Machine) -> None:
    await_health(*lab.machines)
    for machine in lab.machines:
        found = json.loads(machine.run("kubeboot", "doctor", "-o", "json", check=False).out)["findings"]
        assert [each for each in found if re.search("(?i)cilium|flannel|kube-proxy", str(each))] == []
    assert "cilium" in cp.run("kubeboot", "status").out.lower()


def test_a_changed_value_reaches_the_agents(cp: Machine, operator: Operator) -> None:
    operator.configure_cilium(FEATURES)
    plan = operator.run("plan", "-v", code=10).out
    assert "enable-hubble" in plan and hubble_states(cp) == ["Disabled"] * NODES
    assert "GatewayClass" in operator.run("up").err, "the cluster lacks that kind"
    eventually("Hubble", 60, lambda: hubble_states(cp) == ["Ok"] * NODES)
    verify(cp)
    operator.run("plan")


def test_with_bgp_a_worker_has_the_agents_rights_and_not_the_operators(lab: Lab, cp: Machine) -> None:
    worker = lab["worker-1"]
    assert worker_rights.granted(cp, worker, (AGENT,)) == set()
    logins = worker_rights.logins(cp, worker)
    assert [name for name in logins if "cilium" in name] == [AGENT]
    assert worker_rights.changes(cp, worker, logins[AGENT]) == AGENT_CHANGES
    operators = items(cp, "pods", "-n", "kube-system", "-l", "name=cilium-operator")
    nodes = {pod["spec"]["nodeName"] for pod in operators}
    assert len(nodes) == 2 and nodes <= set(CONTROL_PLANES)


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


def test_an_application_survives_a_reboot_of_every_machine(lab: Lab, cp: Machine, operator: Operator) -> None:
    cilium_bundle.import_images(build.build(), WEB_IMAGE, *lab.machines)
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
    verify(cp)


def test_a_minor_upgrade_of_kubernetes_keeps_cilium(lab: Lab, cp: Machine, operator: Operator) -> None:
    agents = get(cp, "daemonset/cilium", "-n", "kube-system")["spec"]
    operator.run("upgrade", "apply", "1.37")
    require_version(lab, NEW)
    assert get(cp, "daemonset/cilium", "-n", "kube-system")["spec"] == agents
    await_application(lab)
    verify(cp)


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
    verify(cp)
    await_application(lab)
    operator.run("plan")


def test_a_removed_worker_is_free_of_cilium_and_joins_again(lab: Lab, cp: Machine) -> None:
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
    verify(cp)


def test_metallb_and_the_gateway_answer_from_outside(cp: Machine, operator: Operator) -> None:
    addons.enable(cp, "metallb", f"--set=addresses=[{addons.free_addresses(cp)}]")
    address = gateway.enable(cp)[0]
    assert address.startswith(addons.free_addresses(cp).partition("-")[0])
    gateway.assert_client_address_is_kept(cp, address.partition(":")[0])
    verify(cp, skipped=("volume",))


def test_helm_takes_cilium_over_without_interrupting_traffic(
    lab: Lab, cp: Machine, operator: Operator
) -> None:
    operator.configure_cilium(FEATURES, managed=False)
    values, kubeconfig = operator.place / "values.yaml", operator.place / "admin.conf"
    kubeconfig.write_text(cp.run("kubeboot", "kubeconfig").out)
    chart = cilium_bundle.directory() / cilium_bundle.CHART
    helm = (cilium_bundle.helm(), "upgrade", "--install", "cilium", chart, "--namespace", "kube-system")
    helm += ("--kubeconfig", kubeconfig, "--values", values, "--wait")
    kubectl(cp, "rollout", "restart", "deployment/web")  # The drains may have gathered its pods on one Node.
    await_application(lab)
    web = items(cp, "pods", "-l", "app=web")
    addresses = {
        pod["spec"]["nodeName"]: pod["status"]["podIP"]
        for pod in web
        if "deletionTimestamp" not in pod["metadata"]
    }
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
    verify(cp, skipped=("volume",))
    await_health(*lab.machines)


def test_down_leaves_nothing_of_cilium(lab: Lab, operator: Operator, before: Any) -> None:
    assert all(cilium.programs(machine) for machine in lab.machines)
    operator.run("down", "--yes")
    for machine in lab.machines:
        changes = difference(before[machine.name], snapshot(machine))
        assert [line for line in changes if not OTHERS_FILES.search(line)] == []
        assert cilium.programs(machine) == []
        assert "CILIUM" not in machine.run("iptables-save").out
        assert machine.run("ip", "rule").out.split()[4::5] == ["local", "main", "default"]


def test_flannel_then_works_without_a_reboot(lab: Lab, cp: Machine, operator: Operator) -> None:
    for machine in lab.machines:
        firewalls.stop(machine, FIREWALLS[machine.name])
    cilium_bundle.give(lab, build.build(since=cilium_bundle.SINCE))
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
