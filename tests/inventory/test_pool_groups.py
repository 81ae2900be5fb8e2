"""Hooks see pools as groups, according to Ansible itself."""

from __future__ import annotations

import dataclasses
import json
import subprocess
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kubeboot.config.spec import ClusterSpec, Placement
from kubeboot.fleet.runs import hooks
from kubeboot.inventory import ansible, model, pool_groups

HOSTS = [
    {"name": "cp", "role": "control-plane", "address": "10.0.0.1"},
    {"name": "a", "address": "10.0.0.2", "pools": ["storage", "gpu-large"]},
    {"name": "b", "address": "10.0.0.3"},
]
LISTED = {
    "kube_control_plane": {"hosts": ["cp"]},
    "kube_node": {"hosts": ["a", "b"]},
    "_meta": {"hostvars": {"a": {"kubeboot_pools": ["storage", "gpu-large"]}}},
}
INI = "[kube_control_plane]\ncp\n[kube_node]\na\nb\n"


def spec_of(**fields: object) -> ClusterSpec:
    return ClusterSpec.model_validate_json(json.dumps(fields))


@pytest.mark.slow
@pytest.mark.needs("ansible-inventory")
@pytest.mark.parametrize("source", ["hosts", "inventory"])
def test_a_pool_is_a_group_that_no_claim_enters(source: str, tmp_path: Path) -> None:
    (path := tmp_path / "hosts.ini").write_text(INI)
    given = (
        model.from_cluster_file(spec_of(hosts=HOSTS), "")
        if source == "hosts"
        else ansible.parse(LISTED, path)
    )
    claiming = dataclasses.replace(given.machines[-1], placement=Placement(claimed=("storage",)))
    given = dataclasses.replace(given, machines=(*given.machines[:-1], claiming))
    machine: Any = SimpleNamespace(entry=claiming)
    run = hooks.PlaybookRun(given, machine, tmp_path / "play.yaml", "b", "hook/after_host", has_pools=True)
    sources = (hooks.ansible_inventory(run, tmp_path)[0], *hooks.group_sources(run, tmp_path))
    argv = ("ansible-inventory", "--list", *(word for each in sources for word in ("-i", each)))
    found = json.loads(subprocess.run(argv, capture_output=True, check=True, stdin=subprocess.DEVNULL).stdout)
    expected = {
        "storage": ["a"],
        "gpu-large": ["a"],
        "gpu_large": ["a"],
        "worker": ["a", "b"],
        "kube_node": ["a", "b"],
    }
    expected |= {"control-plane": ["cp"], "control_plane": ["cp"]}
    assert {name: found[name]["hosts"] for name in expected} == expected


def test_only_a_pools_own_name_changes_a_group_of_the_inventory(tmp_path: Path) -> None:
    listed = {**LISTED, **{name: {"hosts": ["b"]} for name in ("storage", "gpu_large", "worker")}}
    given = ansible.parse(listed, tmp_path / "hosts.ini")
    added = pool_groups.additions(given, given.machines)
    assert added.keys() == {"storage", "gpu-large", "control-plane", "control_plane"}
