"""The gate for NetworkPolicies: its steps on simulated clusters, and its script with real packets."""

from __future__ import annotations

import contextlib
import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.components.network import cni_config, network_policies, policy_gate, policy_labels
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Ok, Target, Undecided, View
from kubeboot.engine.values import Values
from tests.components.network.test_restricted_ports_script import Namespace, arrives
from tests.fakes.api import FakeApi
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.clusters import Cluster, created
from tests.fakes.datacentre.earlier import V1_4, revived
from tests.fakes.host import FakeHost
from tests.variants import long

NODE = NodeSettings("w-1", "192.0.2.21", "worker")
CONFIG = "/etc/cni/net.d/10-flannel.conflist"
IPAM = {"type": "kubeboot-policy-gate"}


def gated(cluster: Cluster) -> set[bool]:
    configs = (cluster[name].read(CONFIG) for name in cluster.names)
    return {json.loads(config)["plugins"][0].get("ipam") == IPAM for config in configs if config}


def remove_module(machine: FakeHost) -> None:
    machine.modules.discard("nft_queue")
    others = "a/overlay.ko: a/br_netfilter.ko: a/nf_conntrack.ko: a/vxlan.ko: a/nf_tables.ko:"
    machine.write(f"/lib/modules/{machine.facts().kernel}/modules.dep", others.encode())


@pytest.mark.slow
class TestCommands:
    @pytest.mark.parametrize("off", [{"whenDown": "allow"}, long({"enforced": False})])
    def test_a_new_cluster_has_the_gate_until_it_is_turned_off(self, off: dict[str, object]) -> None:
        cluster = created("cp-1 w-1")
        assert gated(cluster) == {True}
        cluster.run("up", {"networkPolicies": off}).require_success()
        assert gated(cluster) == {False}
        assert cluster["w-1"].stat(policy_gate.PLUGIN), "running pods need it to stop"

    def test_up_adds_the_gate_to_an_earlier_cluster_and_keeps_its_enforcer(self) -> None:
        cluster = revived(V1_4)
        assert gated(cluster) == {False}
        done = cluster.centre.run("up --config cluster.yaml")
        assert gated(cluster) == {True}
        assert "network-policies/daemonset-kube-network-policies" not in done.text

    def test_a_new_machine_without_the_module_is_refused(self) -> None:
        centre = DataCentre()
        config = centre.config("cp-1 w-1")
        remove_module(centre["w-1"])
        refused = centre.run(f"up --config {config}")
        assert refused.code != 0 and "has no module nft_queue" in refused.text
        assert centre["w-1"].stat("/etc/kubernetes/kubelet.conf") is None

    def test_up_fails_last_for_a_member_without_the_module(self) -> None:
        cluster = created("cp-1 w-1")
        remove_module(cluster["w-1"])
        cluster["w-1"].remove("/etc/crictl.yaml")
        failed = cluster.run("up")
        assert failed.code == 1 and "KB_DECISION" in failed.err and "no module nft_queue" in failed.err
        assert cluster["w-1"].stat("/etc/crictl.yaml")
        cluster.run("up", {"networkPolicies": {"enforced": False}}).require_success()


def check(host: FakeHost, **networking: object) -> object:
    spec = ClusterSpec.model_validate({"networking": networking})
    return policy_gate.steps(spec, NODE)[-1].check(View(host, FakeApi()), Values())


def test_a_machine_without_the_module_holds_no_pods() -> None:
    host = FakeHost()
    remove_module(host)
    assert isinstance(check(host), Undecided)


def test_the_gate_keeps_chained_plugins_and_survives_their_repair() -> None:
    host = FakeHost()
    config = json.loads(cni_config.content(host))
    config["plugins"].append({"type": "mesh"})
    host.write(CONFIG, json.dumps(config).encode())
    policy_gate.steps(ClusterSpec(), NODE)[-1].apply(Target(host, FakeApi()), Values())
    assert check(host) == Ok()
    config["plugins"][0]["ipam"] = IPAM
    assert json.loads(host.files[CONFIG].data) == config
    assert cni_config.content(host) == host.files[CONFIG].data


def test_another_pod_network_needs_a_decision_until_it_uses_the_gate() -> None:
    host = FakeHost()
    assert check(host, podNetwork="none") == Ok()
    host.write("/etc/cni/net.d/10-own.conf", b'{"ipam": {"type": "host-local"}}')
    assert isinstance(check(host, podNetwork="none"), Undecided)
    host.write("/etc/cni/net.d/10-own.conf", json.dumps({"ipam": IPAM}).encode())
    assert check(host, podNetwork="none") == Ok()


KUBECTL = """#!/bin/sh
cd "${0%/*}"
[ ! -e down ] || exit 1
case $* in
  */readyz*) [ ! -e starting ] ;;
  *networkpolicies*)
    if [ ! -e policies ]; then echo 'Error from server (Forbidden): no' >&2; exit 1; fi
    case $* in
      *--raw*) if [ -s policies ]; then echo '{"items":[{"spec":{}}]}'; else echo '{"items":[]}'; fi ;;
      *) cat policies ;;
    esac ;;
  *) cat pods ;;
esac
"""
"""Answers from files, which have the output of the script's templates."""
POD, POD6 = "10.244.0.2", "fd00::2"
RESULT = json.dumps({"ips": [{"address": f"{POD}/24", "gateway": "10.244.0.1"}, {"address": f"{POD6}/64"}]})


class Site:
    """A Node that routes between a pod and a peer."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path) -> None:
        self.directory = directory
        self.node, self.peer, self.pod = (Namespace(stack) for _ in range(3))
        for name, inside, net, net6 in (
            ("a", self.pod, "10.244.0", "fd00"),
            ("b", self.peer, "10.9.0", "fd01"),
        ):
            self.node.run(f"""
                ip link add name to-{name} up type veth peer name eth0 netns {inside.id}
                ip address add {net}.1/24 dev to-{name}; ip address add {net6}::1/64 dev to-{name} nodad
                echo 1 | tee /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv6/conf/all/forwarding""")
            inside.run(f"""
                ip link set eth0 up
                ip address add {net}.2/24 dev eth0; ip address add {net6}::2/64 dev eth0 nodad
                ip route add default via {net}.1; ip route add default via {net6}::1""")
        self.node.run(f"nft '{policy_labels.rules()}'")
        script = policy_gate.script("w-1", f"{directory}/state")
        for name, text in (("gate", script), ("kubectl", KUBECTL), ("host-local", f"echo '{RESULT}'")):
            (directory / name).write_text(text)
            (directory / name).chmod(0o755)

    def api(self, **files: str) -> None:
        for name, text in files.items():
            (self.directory / name).write_text(text)

    def gate(self, *argv: str, **variables: str) -> str:
        assignments = (f"{name}={value}" for name, value in variables.items())
        command = (*self.node.enter, "env", *assignments, f"{self.directory}/gate", *argv)
        return subprocess.check_output(command, text=True)

    def cni(self, command: str) -> str:
        arguments = "IgnoreUnknown=1;K8S_POD_NAMESPACE=shop;K8S_POD_NAME=web"
        return self.gate(CNI_COMMAND=command, CNI_CONTAINERID="abc", CNI_ARGS=arguments)

    def enforcer_lists(self, address: str) -> None:
        sets = f"set podips-v4 {{ type ipv4_addr; elements = {{ 10.244.0.99, {address} }}; }}"
        self.node.run(f"nft 'table {' '.join(network_policies.TABLE)} {{ {sets}; }}'")
        self.gate("sync")

    def held(self) -> set[str]:
        return {path.name for path in (self.directory / "state/held").iterdir()}

    def is_open(self) -> tuple[bool, bool]:
        """Return whether a connection to the pod, and one from it, succeed."""
        return (
            arrives(self.peer, ("10.9.0.2", 0), self.pod, (POD, 80)),
            arrives(self.pod, (POD, 0), self.peer, ("10.9.0.2", 80)),
        )


@pytest.mark.slow
@pytest.mark.needs("linux", "namespaces", "nft", "ip", "nsenter")
class TestScript:
    @pytest.fixture
    def site(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
        monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
        with contextlib.ExitStack() as stack:
            yield Site(stack, tmp_path)

    def test_a_pod_is_held_exactly_if_a_selector_matches(self, site: Site) -> None:
        site.api(pods="other , app=db\nweb , app=web example.com/tier=front empty=\n")
        for requirements, matches in {
            "": True,
            "app=In=,db,web,": True,
            "app=In=,db,we,": False,
            "tier=In=,front,": False,
            "app=In=,web, example.com/tier=In=,back,": False,
            "empty=In=,,": True,
            "absent=In=,,": False,
            "app=NotIn=,db,": True,
            "app=NotIn=,db,web,": False,
            "absent=NotIn=,web,": True,
            "empty=Exists=,": True,
            "absent=Exists=,": False,
            "absent=DoesNotExist=,": True,
            "app=DoesNotExist=,": False,
        }.items():
            site.api(policies=f"Egress app=In=,db,\nIngress {requirements}\n")
            assert site.cni("ADD") == f"{RESULT}\n"
            assert site.held() == ({POD, POD6} if matches else set()), requirements

    @pytest.mark.parametrize(
        ("types", "is_open"),
        [("Ingress", (False, True)), ("Egress", (True, False)), ("IngressEgress", (False, False))],
    )
    def test_the_directions_of_its_policies_are_closed_until_these_are_gone(
        self, site: Site, types: str, is_open: tuple[bool, bool]
    ) -> None:
        site.api(policies=f"{types}\n", pods="web ,\n")
        site.cni("ADD")
        site.gate("review")
        assert site.is_open() == is_open
        assert is_open[0] or not arrives(site.peer, ("fd01::2", 0), site.pod, (POD6, 80))
        site.api(policies="")
        site.gate("review")
        assert site.is_open() == (True, True)

    @pytest.mark.parametrize("trouble", ["down", "starting"])
    def test_without_an_answer_a_pod_is_closed_until_it_is_removed(self, site: Site, trouble: str) -> None:
        site.api(**{trouble: ""})
        site.cni("ADD")
        site.gate("review")
        assert site.is_open() == (False, False)
        site.cni("DEL")
        assert site.is_open() == (True, True)

    @pytest.mark.needs("iptables")
    def test_a_released_pod_is_closed_without_an_enforcer_until_that_is_disabled(self, site: Site) -> None:
        site.api(policies="Ingress\n", pods="web ,\n")
        site.cni("ADD")
        site.enforcer_lists(POD)
        assert POD in site.held(), "the enforcer knows the address from a former pod"
        site.api(pods=f"web ,{POD},{POD6},\n")
        site.gate("sync")
        assert site.held() == {POD6}
        site.node.run(f"nft delete table {' '.join(network_policies.TABLE)}")
        assert site.is_open() == (False, False)
        site.gate("review")
        assert site.is_open() == (False, False)
        (site.directory / "policies").unlink()
        site.gate("review")
        assert site.is_open() == (True, True) and not site.held()
        site.gate("remove")
        assert "gate" not in site.node.run("nft list ruleset").lower()
