"""kube-network-policies: its description in the plan, its removal, and the findings of doctor."""

from __future__ import annotations

import dataclasses
import ipaddress
import os
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

from kubeboot.base import yaml_text
from kubeboot.components.cluster import addons
from kubeboot.components.network import network_policies, policy_labels
from kubeboot.components.runtime import containerd
from kubeboot.config.node import NodeSettings, Role
from kubeboot.config.spec import ClusterSpec, NetworkPolicies
from kubeboot.engine.step import Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.model import Container
from kubeboot.operations.doctor import network
from tests.fakes.addons import ADDONS, addon_objects
from tests.fakes.api import FakeApi
from tests.fakes.healthy_cluster import a_node, host_of, well
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource
from tests.fakes.step_contract import converges

NODE = NodeSettings("cp-1", "192.0.2.11", "control_plane")
ON = ClusterSpec()
OFF = ClusterSpec(network_policies=NetworkPolicies(enforced=False))
NAME = network_policies.NAME
QUEUE = f"   {network_policies.QUEUE}  31621     0 2   128     0     0       12  1\n"


def steps(spec: ClusterSpec = ON) -> dict[str, Step]:
    found = addons.addon_steps(ADDONS[NAME], spec, NODE, FakeSource().catalog())
    return {step.id.removeprefix("network-policies/"): step for step in found}


def policy(name: str) -> dict[str, Any]:
    metadata = {"name": name, "namespace": "shop"}
    return {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata}


def drift(api: FakeApi) -> str:
    found = steps()[f"daemonset-{NAME}"].check(View(FakeHost(), api), Values())
    assert isinstance(found, Drift)
    return found.summary


def daemon_set() -> dict[str, Any]:
    return dict(addon_objects(NAME, ClusterSpec())[-1])


def test_the_daemon_set_is_applied_after_dns_and_has_no_readiness_wait() -> None:
    assert steps()[f"daemonset-{NAME}"].after == {"dns/answers", "network-policies/before-dns"}
    assert not any("ready" in name for name in steps())


def test_a_missing_daemon_set_precedes_dns_only_if_a_policy_may_select_coredns() -> None:
    step, on_dns = steps()["before-dns"], policy("p")
    on_dns["metadata"]["namespace"] = "kube-system"
    assert not step.after
    assert step.check(View(FakeHost(), FakeApi(policy("p"))), Values()) == Ok()
    api = FakeApi(on_dns)
    converges(step, FakeHost(), api=api)
    assert steps()[f"daemonset-{NAME}"].check(View(FakeHost(), api), Values()) == Ok()


def test_the_plan_names_policies_that_take_effect() -> None:
    assert drift(FakeApi()) == f"create DaemonSet kube-system/{NAME}"
    said = drift(FakeApi(*(policy(f"p{number}") for number in range(7))))
    assert "shop/p0, shop/p1, shop/p2, shop/p3, shop/p4 and 2 more;" in said
    assert "kubectl get networkpolicies -A" in said and "--network-policies=false" in said


def test_changing_an_existing_daemon_set_lists_no_policies() -> None:
    older = daemon_set()
    older["spec"] = {**older["spec"], "minReadySeconds": 5, "updateStrategy": {"type": "OnDelete"}}
    assert drift(FakeApi(older, policy("p"))).startswith("change DaemonSet")


def test_a_daemon_set_that_kubeboot_did_not_install_is_left_alone() -> None:
    foreign = daemon_set()
    foreign["metadata"] = {"name": NAME, "namespace": "kube-system"}
    view = View(FakeHost(), FakeApi(foreign))
    assert steps()[f"daemonset-{NAME}"].check(view, Values()) == Ok()
    assert steps(OFF)["removed"].check(view, Values()) == Ok()


def test_disabling_enforcement_removes_the_addon() -> None:
    api = FakeApi(*addon_objects(NAME, ClusterSpec()))
    assert set(steps(OFF)) == {"removed"}
    removal = steps(OFF)["removed"]
    assert "will no longer be enforced" in converges(removal, FakeHost(), api=api).summary
    assert not api.objects
    assert removal.settle is not None
    assert removal.settle.unmet_reason(View(FakeHost(), api), Values()) is None
    api.put({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "namespace": "kube-system",
             "labels": {"k8s-app": NAME}}, "spec": {"nodeName": "cp-1"}})  # fmt: skip
    assert removal.settle.unmet_reason(View(FakeHost(), api), Values()) is None, "its Node is gone"
    api.put(a_node("cp-1", 0))
    assert removal.settle.unmet_reason(View(FakeHost(), api), Values()) == "1 pods are left"


@pytest.mark.parametrize(("role", "count"), [("control_plane", 1), ("worker", 1), ("etcd", 0)])
def test_disabling_enforcement_removes_rules_whose_queue_has_no_listener(role: Role, count: int) -> None:
    node = dataclasses.replace(NODE, role=role)
    assert network_policies.machine_steps(ClusterSpec(), node) == ()
    found = network_policies.machine_steps(OFF, node)
    assert len(found) == count
    for step in found:
        host = FakeHost()
        assert step.check(View(host, FakeApi()), Values()) == Ok()
        host.nft.append(network_policies.TABLE)
        host.write(network_policies.QUEUES, QUEUE.encode())
        assert step.check(View(host, FakeApi()), Values()) == Ok(), "it ends by itself, and takes them along"
        host.write(network_policies.QUEUES, b"")
        assert isinstance(step.check(View(host, FakeApi()), Values()), Drift)
        step.apply(Target(host, FakeApi()), Values())
        assert host.nft_tables() == ()


def test_the_addon_is_skipped_with_an_older_bundle_that_lacks_its_image() -> None:
    catalog = FakeSource().catalog()
    older = dataclasses.replace(catalog, images=tuple(i for i in catalog.images if i.component != NAME))
    steps = addons.addon_steps(ADDONS[NAME], ClusterSpec(), NODE, older)
    assert [step.id for step in steps] == ["network-policies/image"]
    assert NAME not in {i.component for i in containerd.required_images(ClusterSpec(), "worker", older)}
    assert NAME in {i.component for i in containerd.required_images(ClusterSpec(), "worker", catalog)}
    assert NAME not in {i.component for i in containerd.required_images(OFF, "worker", catalog)}


@pytest.mark.parametrize(
    ("runs", "rules", "answers", "said"),
    [
        (False, False, False, ""),
        (True, True, True, ""),
        (True, False, True, "enforces no NetworkPolicy"),
        (True, True, False, "cannot accept or open new connections"),
        (False, True, False, "cannot accept or open new connections"),
    ],
)
def test_doctor_reports_broken_policy_enforcement(runs: bool, rules: bool, answers: bool, said: str) -> None:
    patient = well()
    host = host_of(patient)
    if runs:
        host.container_table["n"] = Container("n", "x", name=NAME, pod="p", pid=7)
    if rules:
        host.nft += (network_policies.TABLE, policy_labels.TABLE)
    if answers:
        host.write(network_policies.QUEUES, QUEUE.encode())
    messages = [finding.message for finding in network.network_policies(patient)]
    assert bool(messages) is bool(said)
    assert all(said in message for message in messages)
    assert list(network.network_policies(dataclasses.replace(patient, spec=OFF))) == []


PAGE = Path(__file__).parents[3] / "docs" / "pod-network.md"


@pytest.mark.needs("linux")
def test_the_documented_policy_admits_the_hosts_of_all_nodes_and_no_pod(tmp_path: Path) -> None:
    """flannel.1 has the first address of each Node's range, and API servers connect from there."""
    found = re.search(r"^kubectl apply -f - <<END\n.*?^END$", PAGE.read_text(), re.DOTALL | re.MULTILINE)
    assert found is not None
    (tmp_path / "kubectl").write_text("#!/bin/sh\ncat\n")
    (tmp_path / "kubectl").chmod(0o755)
    path = f"{tmp_path}:{os.environ['PATH']}"
    made = subprocess.run(["bash", "-c", found[0]], env={"PATH": path}, capture_output=True, check=True)
    [rule] = yaml_text.load(made.stdout)["spec"]["ingress"]
    let_in = {peer["ipBlock"]["cidr"] for peer in rule["from"]}
    pods = ipaddress.ip_network(ClusterSpec().networking.pod_subnet)
    assert let_in == {f"{nodes[0]}/32" for nodes in pods.subnets(new_prefix=24)}
