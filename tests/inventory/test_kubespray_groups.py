"""A host gets the variables that it has in a play, after `group_by` has filled kubespray's groups."""

from __future__ import annotations

import base64
import itertools
import json
import os
import random
import subprocess
from pathlib import Path
from typing import Any

import pytest

from kubeboot.inventory import ansible, ansible_programs, kubespray_groups
from tests.inventory.test_kubespray import fields

pytestmark = pytest.mark.slow

RULES = {
    "kube_control_plane": "kube-master",
    "kube_node": "kube-node",
    "calico_rr": "calico-rr",
    "no_floating": "no-floating",
    "k8s_cluster": "k8s-cluster:kube_control_plane:kube_node:calico_rr",
}
NAMES = (*RULES, "kube-master", "kube-node", "calico-rr", "no-floating", "k8s-cluster", "etcd", "a", "z")
HOSTS = tuple(f"n{number}" for number in range(6))


def generate(draw: random.Random, home: Path) -> Path:
    """Write an inventory in which every pair of groups competes for one variable."""
    groups: dict[str, Any] = {name: {"hosts": {}} for name in draw.sample(NAMES, 9)}
    for host in HOSTS:
        for name in draw.sample(list(groups), 2):
            groups[name]["hosts"][host] = None
    groups.setdefault(draw.choice(("kube-master", "kube_control_plane")), {"hosts": {}})["hosts"]["n0"] = None
    for child in draw.sample([name for name in NAMES if name not in ("a", "z")], 2):
        groups.setdefault(draw.choice("az"), {}).setdefault("children", {})[child] = {}
    (home / "group_vars").mkdir()
    pairs = list(itertools.combinations(("all", *NAMES), 2))
    for name in ("all", *NAMES):
        variables = {f"pair_{number}": name for number, pair in enumerate(pairs) if name in pair}
        if name in groups and draw.random() < 0.3:
            groups[name]["vars"] = {**variables, "ansible_group_priority": draw.randint(1, 3)}
        else:
            (home / f"group_vars/{name}.yml").write_text(json.dumps(variables))
    (home / "hosts.yml").write_text(json.dumps(groups))
    return home / "hosts.yml"


def in_a_play(inventory: Path, home: Path) -> Any:
    plays: list[Any] = [
        {"hosts": hosts, "tasks": [{"group_by": {"key": key}}]} for key, hosts in RULES.items()
    ]
    show = {"debug": {"msg": "<<{{ hostvars | to_json | b64encode }}>>"}}
    (home / "play.yml").write_text(json.dumps([*plays, {"hosts": "n0", "tasks": [show]}]))
    program = ansible_programs.beside(ansible.require_ansible("", ""), "ansible-playbook")
    output = subprocess.check_output(
        (program, "-i", inventory, "-c", "local", home / "play.yml"),
        env={**os.environ, **ansible_programs.ENVIRONMENT, "ANSIBLE_GATHERING": "explicit"},
        stdin=subprocess.DEVNULL,
    )
    return json.loads(base64.b64decode(output.partition(b"<<")[2].partition(b">>")[0]))


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.chaos) for seed in range(2, 6))])
def test_variables_have_the_precedence_that_they_have_after_group_by(seed: int, tmp_path: Path) -> None:
    def winners(hosts: Any) -> dict[tuple[str, str], str]:
        return {(host, k): v for host in HOSTS for k, v in hosts[host].items() if k.startswith("pair_")}

    (tmp_path / "inventory").mkdir()
    path = generate(random.Random(seed), tmp_path / "inventory")  # noqa: S311
    found = winners(ansible._run_ansible_inventory(path)["_meta"]["hostvars"])
    assert found == winners(in_a_play(path, tmp_path))
    assert "k8s_cluster" in found.values()


def test_templates_see_the_derived_groups_and_one_that_needs_facts_is_reported(tmp_path: Path) -> None:
    (tmp_path / "hosts.ini").write_text("[kube_control_plane]\na\n[kube_node]\nb\n[etcd]\nc\n")
    (tmp_path / "group_vars").mkdir()
    (tmp_path / "group_vars/k8s_cluster.yml").write_text(
        "kube_network_plugin: cilium\nkube_pods_subnet: 10.50.0.0/16\n"
        "ip: '{{ ansible_default_ipv4.address }}'\n"
        "node_labels: {nodes: '{{ groups.k8s_cluster | length }}', gpu: '{{ 1 > 0 }}', tier: null}\n"
    )
    found = ansible.read(tmp_path / "hosts.ini")
    assert fields(found) == {"podNetwork": "none", "podSubnet": "10.50.0.0/16"}
    labels = {"gpu": "true", "nodes": "2"}
    assert {machine.name: machine.node.labels for machine in found.machines} == {
        "a": labels,
        "b": labels,
        "c": {},
    }
    assert [machine.name for machine in found.select(["k8s_cluster"])] == ["a", "b"]
    assert found.ignored == ("ip of k8s_cluster or another derived group: Ansible cannot evaluate it",)


def test_a_group_without_hosts_may_have_its_variables_in_the_inventory_file(tmp_path: Path) -> None:
    text = "kube_control_plane: {hosts: {a: }}\nk8s_cluster: {vars: {dns_domain: b}}\n"
    (tmp_path / "hosts.yml").write_text(text)
    assert fields(ansible.read(tmp_path / "hosts.yml")) == {"dnsDomain": "b"}


def test_only_missing_hosts_are_added() -> None:
    groups = {"kube-master": ("a",), "kube_node": ("b",), "calico-rr": ("c",), "k8s_cluster": ("b",)}
    added = {"kube_control_plane": ("a",), "calico_rr": ("c",), "k8s_cluster": ("a", "c")}
    assert kubespray_groups.additions(groups) == added
