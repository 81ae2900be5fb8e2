"""The table that labels accepted connections: on simulated clusters, and with real nftables and packets."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.artifacts import releases
from kubeboot.base import templating
from kubeboot.components.network import network_policies, packet_rules, policy_labels
from kubeboot.config import versions
from kubeboot.host.local import LocalView
from tests.cluster.protections.scene import Scene
from tests.components.network.test_restricted_ports_script import Namespace, arrives, eventually
from tests.fakes.datacentre.centre import DataCentre

CHECKED = {"v1.1.1": (28, {"postrouting": 95, "input": 101})}
"""The label and the chain priorities of each release, as in `nft list table inet kube-network-policies`."""
PATCH = "vagrant/components/cluster/patches/sigs.k8s.io/kube-network-policies+label.patch"


@pytest.mark.parametrize("minor", versions.RELEASES)
def test_the_label_and_the_priorities_were_checked_for_the_pinned_agent(minor: int) -> None:
    name, version = network_policies.NAME, versions.RELEASES[minor].version
    release = releases.find_release(version, "amd64", releases.UPSTREAM_REPOSITORY, frozenset({name}))
    [pin] = (image.name.rpartition(":")[2] for image in release.images if image.component == name)
    assert pin in CHECKED, f"list the rules of {name} {pin}, and add its label and priorities to CHECKED"
    label, priorities = CHECKED[pin]
    assert label == policy_labels.LABEL
    assert {hook: priority + 1 for hook, priority in priorities.items()} == policy_labels.PRIORITIES
    assert f"(1<<{label})" in (Path(__file__).parents[3] / PATCH).read_text()


def labelled(scene: Scene) -> list[bool]:
    return [policy_labels.TABLE in scene.centre[name].nft for name in scene.machines.split()]


@pytest.mark.slow
def test_the_table_follows_the_setting_and_goes_with_the_cluster() -> None:
    scene = Scene("cp-1 w-1")
    assert all(labelled(scene))
    scene.fleet("up --network-policies=false")
    assert not any(labelled(scene))
    scene.fleet("up --network-policies=true")
    assert all(labelled(scene))
    scene.fleet("down --yes")
    assert not any(labelled(scene))


@pytest.mark.slow
def test_doctor_reports_a_missing_table_and_up_restores_it() -> None:
    scene = Scene("cp-1 w-1")
    worker = scene.centre["w-1"]
    worker.nft.append(network_policies.TABLE)
    worker.write(network_policies.QUEUES, b"98 1234 0 2 128 0 0 5 1\n")
    assert "PolicyLabels" not in scene.centre.run("doctor", on="w-1").text
    worker.stop(packet_rules.UNIT)
    worker.nft.remove(policy_labels.TABLE)
    assert "[ERROR PolicyLabels]" in scene.centre.run("doctor", on="w-1").text
    scene.fleet("up")
    assert all(labelled(scene))


@pytest.mark.slow
def test_a_machine_that_rejects_the_table_still_converges() -> None:
    centre = DataCentre()
    config = centre.config("cp-1")
    del centre["cp-1"].on_start[packet_rules.UNIT]
    centre.run(f"up --config {config}").require_success()
    assert policy_labels.TABLE not in centre["cp-1"].nft
    centre.run(f"plan --config {config}").require_success()


AGENT = """nft 'table inet kube-network-policies { chain postrouting {
    type filter hook postrouting priority 95
    ct label 28 ct state established,related accept
    ip daddr 127.0.0.2 drop
}; }'"""
"""What the agent does for a pod at 127.0.0.2 that admits nobody, on a kernel that ignores its label."""
ENFORCED = "kb-netpol:kube-network-policies"


class Node(Namespace):
    """A network namespace that runs the service's script."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        super().__init__(stack)
        self.stack = stack
        self.run("ip link set lo up")

    def start(self, *writers: str, rules: str = policy_labels.rules()) -> subprocess.Popen[bytes]:
        script = templating.read("kube-proxy/restore-packet-rules.sh")
        command = (*self.enter, "env", f"KUBEBOOT_LABEL_RULES={rules}", "sh", "-c", script, "sh", *writers)
        process = subprocess.Popen(command, start_new_session=True, stderr=subprocess.PIPE)
        self.stack.enter_context(process)
        self.stack.callback(os.killpg, process.pid, signal.SIGKILL)
        eventually(lambda: self.run("awk '$2 == 12 && $4 != 0' /proc/net/netlink"))  # nft has subscribed
        return process

    def has_table(self) -> bool:
        return policy_labels.TABLE[1] in self.run("nft list tables")


@pytest.mark.slow
@pytest.mark.needs("linux", "namespaces", "nft", "ip", "nsenter")
class TestWithNftables:
    @pytest.fixture
    def node(self) -> Iterator[Node]:
        with contextlib.ExitStack() as stack:
            yield Node(stack)

    def test_an_isolated_pod_gets_replies_and_stays_isolated(self, node: Node) -> None:
        node.run(AGENT)
        assert not arrives(node, ("127.0.0.2", 0), node, ("127.0.0.3", 80))
        node.start(ENFORCED)
        eventually(node.has_table)
        assert arrives(node, ("127.0.0.2", 0), node, ("127.0.0.3", 80))
        assert not arrives(node, ("127.0.0.3", 0), node, ("127.0.0.2", 80))

    def test_the_table_precedes_the_agent_and_returns_after_a_flush(self, node: Node) -> None:
        node.start(ENFORCED)
        eventually(node.has_table)
        node.run("nft flush ruleset")
        eventually(node.has_table)
        node.run(f"nft '{policy_labels.rules()}'")
        assert node.run("nft list ruleset").count("ct label set") == 2

    @pytest.mark.parametrize("damage", ["flush table {}", "flush chain {} input", "delete table {}"])
    def test_a_damaged_table_is_noticed_and_rewritten(self, node: Node, damage: str) -> None:
        rules = policy_labels.rules()
        for commands in (rules, damage.format(" ".join(policy_labels.TABLE)), rules):
            node.run(f"nft '{commands}'")
            assert node.thread.submit(policy_labels.is_in_effect, LocalView()).result() == (commands == rules)

    def test_without_the_setting_the_table_exists_only_beside_the_agents(self, node: Node) -> None:
        node.start()
        assert not node.has_table()
        node.run(AGENT)
        eventually(node.has_table)
        node.run("nft delete table inet kube-network-policies")
        eventually(lambda: not node.has_table())

    def test_the_script_survives_rules_that_nft_rejects(self, node: Node) -> None:
        process = node.start(ENFORCED, rules=policy_labels.rules().replace("ct label", "ct unknown"))
        assert process.stderr and b"Error" in process.stderr.readline()
        assert not node.has_table() and process.poll() is None
