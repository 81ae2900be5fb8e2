"""Inventories: the samples, Ansible's variables, kubespray's groups, and the Cluster file's hosts."""

from __future__ import annotations

import functools
import json
import os
import stat
import subprocess
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.config import loader
from kubeboot.config.loader import Sources
from kubeboot.config.spec import Taint
from kubeboot.inventory import ansible, model
from kubeboot.inventory.model import Inventory, Machine

pytestmark = pytest.mark.slow

TOP = Path(__file__).parents[2]
SAMPLES = TOP / "inventories"


@functools.cache
def sample(name: str) -> Inventory:
    """Read a sample inventory with an Ansible that is installed next to Python and is not in PATH.

    This is the case with `.venv/bin/kubeboot` and with pipx installations.
    """
    with mock.patch.dict(os.environ, PATH="/usr/bin:/bin"):
        return ansible.read(SAMPLES / name)


def of(*hosts: str, **groups: Any) -> dict[str, Any]:
    return {"_meta": {"hostvars": {host: {} for host in hosts}}, **groups}


def machine(**given: Any) -> Machine:
    return ansible.parse_machine("m", {"worker"}, given, Path("/"))


def roles(found: Inventory) -> dict[str, str]:
    return {m.name: m.role for m in found.machines}


@pytest.mark.parametrize(
    ("name", "wanted"),
    [
        ("single.ini", {"node-1": "control_plane"}),
        ("ha-3", {f"cp-{n}": "control_plane" for n in (1, 2, 3)} | {f"worker-{n}": "worker" for n in (1, 2)}),
        (
            "separate-etcd",
            {f"cp-{n}": "control_plane" for n in (1, 2)}
            | {f"etcd-{n}": "etcd" for n in (1, 2, 3)}
            | {f"worker-{n}": "worker" for n in (1, 2)},
        ),
        ("edge", {"edge-cp": "control_plane", "edge-1": "worker", "edge-2": "worker"}),
    ],
)
def test_the_ansible_samples_have_the_expected_roles(name: str, wanted: dict[str, str]) -> None:
    assert roles(sample(name)) == wanted


def test_a_machine_that_is_control_plane_and_worker_runs_pods() -> None:
    found = sample("single.ini")
    assert found.machines[0].node.taints == () and found.cluster == {"single": True}


def test_group_vars_and_host_vars_reach_the_machines() -> None:
    ha = {m.name: m for m in sample("ha-3").machines}
    assert (ha["cp-1"].access.user, ha["cp-1"].access.host, ha["cp-1"].address) == (
        "ops",
        "192.0.2.11",
        "10.0.0.11",
    )
    assert ha["worker-2"].node.labels == {"disk": "ssd"}
    assert ha["worker-2"].node.taints == (Taint(key="gpu", value="yes", effect="NoSchedule"),)
    edge = {m.name: m.access for m in sample("edge").machines}
    assert edge["edge-2"].options[0] == ("ProxyJump", "ops@gateway.example.org")
    assert edge["edge-2"].port == 2222 and ("ConnectTimeout", "30") in edge["edge-2"].options


def test_the_machines_are_read_from_a_cluster_file() -> None:
    spec = loader.load(Sources(files=[str(SAMPLES / "own-balancers" / "cluster.yaml")])).spec
    found = model.from_cluster_file(spec, "cluster.yaml")
    assert [m.name for m in found.with_role("load_balancer")] == ["lb-1", "lb-2"]
    worker = found.with_role("worker")[0]
    assert (worker.access.host, worker.access.port, worker.address) == ("192.0.2.21", 2222, "10.0.0.21")
    assert worker.node.taints == (Taint(key="gpu", value="yes", effect="NoSchedule"),)
    assert found.with_role("control_plane")[0].access.host == "10.0.0.11"


def test_a_script_is_an_inventory(tmp_path: Path) -> None:
    printed = of("a", kube_control_plane={"hosts": ["a"]})
    script = tmp_path / "hosts"
    script.write_text(f"#!/bin/sh\ncat <<'E'\n{json.dumps(printed)}\nE\n")
    script.chmod(script.stat().st_mode | stat.S_IXUSR)
    assert roles(ansible.read(script)) == {"a": "control_plane"}


def test_nested_groups_and_legacy_group_names_are_supported() -> None:
    groups = {
        "kube-master": {"children": ["masters"]},
        "masters": {"hosts": ["a"]},
        "kube-node": {"hosts": ["b"]},
    }
    assert roles(ansible.parse(of("a", "b", **groups), Path("/x"))) == {"a": "control_plane", "b": "worker"}


def test_groups_with_several_parents_are_visited_once() -> None:
    """The number of paths to the last group doubles with each level, so following them all is infeasible."""
    levels = 60
    groups: dict[str, Any] = {"kube_node": {"children": ["a0", "b0"]}}
    for level in range(levels):
        below = {"children": [f"a{level + 1}", f"b{level + 1}"]}
        groups |= {f"a{level}": below, f"b{level}": below}
    groups |= {f"a{levels}": {"hosts": ["w", "x"]}, f"b{levels}": {"hosts": ["x", "y"]}}
    groups["kube_control_plane"] = {"hosts": ["cp"]}
    found = ansible.parse(of("cp", "w", "x", "y", **groups), Path("/x"))
    assert found.groups["kube_node"] == ("w", "x", "y")


def test_all_inventory_problems_are_reported_together(tmp_path: Path) -> None:
    bad = {"_meta": {"hostvars": {"a": {"ansible_connection": "winrm"}, "b": {"node_taints": ["x"]}}}}
    with pytest.raises(errors.ConfigInvalid) as raised:
        ansible.parse({**bad, "kube_node": {"hosts": ["a", "b"]}}, tmp_path)
    assert raised.value.reason == "KB_INVENTORY"
    assert "a: ansible_connection `winrm`" in str(raised.value.output) and "b: the taint" in str(
        raised.value.output
    )


@pytest.mark.parametrize("text", ["[kube_node\nx", "[kube_node]\nworker-1\n"])
def test_an_unreadable_or_unusable_inventory_causes_a_clear_error(text: str, tmp_path: Path) -> None:
    path = tmp_path / "hosts.ini"
    path.write_text(text)
    with pytest.raises(errors.ConfigInvalid) as raised:
        ansible.read(path)
    assert raised.value.reason == "KB_INVENTORY" and str(path) in raised.value.message


@pytest.mark.parametrize(
    ("arguments", "wanted"),
    [
        ("-o ProxyJump=a,b", ("ProxyJump", "a,b")),
        ("-J a", ("ProxyJump", "a")),
        ("-oPort=22", ("Port", "22")),
        ('-o ProxyCommand="ssh -W %h:%p gate" -C', ("ProxyCommand", "ssh -W %h:%p gate")),
        ("-o 'StrictHostKeyChecking no'", ("StrictHostKeyChecking", "no")),
        ("-o 'User=\"ops\"' -tt -Cq", ("User", "ops")),
        (
            r'''-o ProxyCommand="sh -c \"aws ssm %h\""''',
            ("ProxyCommand", 'sh -c "aws ssm %h"'),
        ),
        (
            "-o 'ProxyCommand ssh -o StrictHostKeyChecking=no -W %h:%p gw'",
            ("ProxyCommand", "ssh -o StrictHostKeyChecking=no -W %h:%p gw"),
        ),
    ],
)
def test_ssh_arguments_are_parsed_into_options(arguments: str, wanted: tuple[str, str]) -> None:
    assert machine(ansible_ssh_common_args=arguments).access.options == (wanted,)


@pytest.mark.parametrize(
    "given",
    [
        {"ansible_host": "{{ lookup('dns', 'hunter2') }}"},
        {"ansible_become_password": "{{ base }}hunter2"},
        {"ansible_become_password": "hunter2{{x"},
        {"ansible_ssh_common_args": "-o ProxyCommand='ssh gw {% if hunter2 %}-i k{% endif %}'"},
        {"node_labels": {"rack": "{{ hunter2 }}"}},
        {"node_taints": ["{{ hunter2 }}=x:NoSchedule"]},
        {"ansible_password": {"__ansible_unsafe": "hunter2"}},
    ],
)
def test_a_variable_with_an_unevaluated_template_is_refused_by_name(given: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=f"{next(iter(given))} is a template") as raised:
        machine(**given)
    assert "hunter2" not in str(raised.value)


def test_variable_aliases_have_the_same_precedence_as_in_ansible() -> None:
    found = machine(
        **{"ansible_host": "10.0.0.1", "ansible_ssh_host": "10.0.0.2", "ansible_user": "a"},
        **{"ansible_ssh_user": "b", "ansible_port": 1, "ansible_ssh_port": 2},
        **{"ansible_password": "a", "ansible_ssh_pass": "b", "ansible_become_password": "c"},
        **{
            "ansible_private_key_file": "/a",
            "ansible_ssh_private_key_file": "/b",
            "ansible_become_pass": "d",
        },
    ).access
    assert (found.host, found.user, found.port, found.key_file) == ("10.0.0.2", "b", 2, "/b")
    assert (found.password, found.sudo_password) == ("b", "d")


@pytest.mark.parametrize("kind", ["ansible.builtin.local", "local"])
def test_a_connection_plugin_may_have_its_short_or_fully_qualified_name(kind: str) -> None:
    assert machine(ansible_connection=kind).access.local


def test_the_become_method_and_executable_are_read() -> None:
    found = machine(ansible_become_method="community.general.doas", ansible_become_exe="/opt/doas").access
    assert (found.become_method, found.become_exe) == ("doas", "/opt/doas")
    assert (machine().access.become_method, machine().access.become_exe) == ("sudo", None)


def test_a_machine_may_have_a_name_that_is_invalid_for_a_node() -> None:
    found = ansible.parse(of("web_1", kube_control_plane={"hosts": ["web_1"]}), Path("/x"))
    assert [(each.name, each.node_name) for each in found.machines] == [("web_1", None)]
    named = ansible.parse_machine("web_1", {"worker"}, {"kube_override_hostname": "web-1"}, Path("/"))
    assert (named.name, named.node_name) == ("web_1", "web-1")


KUBESPRAY = of(
    "bastion", "n1", "n2", "n3", "n4",
    bastion={"hosts": ["bastion"]}, kube_control_plane={"hosts": ["n1"]},
    kube_node={"hosts": ["n2", "n3", "n4"]},
)  # fmt: skip


def test_kubesprays_bastion_is_the_default_jump_host() -> None:
    hosts = {
        "bastion": {"ansible_host": "1.2.3.4", "ansible_user": "ops", "ansible_port": 2222},
        "n1": {"ansible_ssh_private_key_file": "/k"},
        "n2": {"ansible_ssh_common_args": ""},
        "n3": {"ansible_ssh_extra_args": "-J other"},
        "n4": {"ansible_connection": "local"},
    }
    found = ansible.parse({**KUBESPRAY, "_meta": {"hostvars": hosts}}, Path("/x"))
    ways = {m.name: m.access.options for m in found.machines}
    jump = ("ProxyJump", "ops@1.2.3.4:2222")
    assert ways == {"n1": (jump,), "n2": (), "n3": (("ProxyJump", "other"),), "n4": ()}
    assert found.machines[0].access.jump_key_file == "/k"


def test_passwords_are_not_shown() -> None:
    found = machine(ansible_password="hunter2", ansible_become_password="hunter3")
    assert (found.access.password, found.access.sudo_password) == ("hunter2", "hunter3")
    assert "hunter" not in repr(found)


KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"
PRINT = f"SHA256:{'+/' * 21}x"


@pytest.mark.parametrize(
    ("given", "pins"),
    [
        (None, ()),
        (f"{KEY} root@m", (KEY,)),
        (PRINT, (PRINT,)),
        ([KEY, f"ED25519 {PRINT}"], (KEY, f"ED25519 {PRINT}")),
    ],
)
def test_host_keys_are_pinned(given: object, pins: tuple[str, ...]) -> None:
    assert machine(kubeboot_host_key=given).access.host_keys == pins


@pytest.mark.parametrize(
    "text", ["ssh-ed25519", "SHA256:short", "ssh-ed25519 AAAA", "yes", KEY.replace("ed", "rs")]
)
def test_an_invalid_host_key_pin_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="neither a public key nor a fingerprint"):
        machine(kubeboot_host_key=text)


def test_labels_and_taints_of_an_ini_file_may_be_text() -> None:
    found = machine(node_labels='{"zone":"a","gpu":true}', node_taints="dedicated=gpu:NoSchedule")
    assert found.node.labels == {"gpu": "true", "zone": "a"}
    assert found.node.taints == (Taint(key="dedicated", value="gpu", effect="NoSchedule"),)


def test_an_empty_list_of_taints_means_none() -> None:
    assert (machine(node_taints=[]).node.taints, machine().node.taints) == ((), None)


def test_the_hint_for_a_vaulted_file_names_the_vault_password_file() -> None:
    said = "[ERROR]: Attempting to decrypt but no vault secrets found."
    assert "ANSIBLE_VAULT_PASSWORD_FILE" in (ansible._unreadable(Path("hosts"), said).hint or "")


def test_a_password_that_is_still_vaulted_is_refused() -> None:
    with pytest.raises(ValueError, match="ANSIBLE_VAULT_PASSWORD_FILE"):
        machine(ansible_become_password={"__ansible_vault": "$ANSIBLE_VAULT;1.1;AES256"})


def test_machines_are_chosen_by_name_group_or_role() -> None:
    found = ansible.parse(
        of("a", "b", kube_control_plane={"hosts": ["a"]}, kube_node={"hosts": ["b"]}, rack={"hosts": ["b"]}),
        Path("/x"),
    )
    names = {
        each: [m.name for m in found.select([each])] for each in ("a", "control-plane", "kube_node", "rack")
    }
    assert names == {"a": ["a"], "control-plane": ["a"], "kube_node": ["b"], "rack": ["b"]}
    assert len(found.select([])) == 2
    with pytest.raises(errors.ConfigInvalid, match="no group or machine `nobody`"):
        found.select(["nobody"])


def test_a_plugin_that_ansible_cannot_load_is_not_an_inventory_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Ansible skips such a plugin with a warning, just as it skips an invalid group."""
    (tmp_path / "broken.py").write_text("import a_module_that_nobody_has\n")
    monkeypatch.setenv("ANSIBLE_VARS_PLUGINS", str(tmp_path))
    monkeypatch.setenv("ANSIBLE_VARIABLE_PLUGINS_ENABLED", "host_group_vars,broken")
    assert ansible.read(SAMPLES / "single.ini").machines


def test_the_sample_script_builds_an_inventory_from_a_running_cluster(tmp_path: Path) -> None:
    nodes = {
        "items": [
            {
                "metadata": {"name": name, "labels": labels},
                "status": {"addresses": [{"type": "InternalIP", "address": address}]},
            }
            for name, labels, address in (
                ("cp-1", {"node-role.kubernetes.io/control-plane": ""}, "10.0.0.1"),
                ("w-1", {}, "10.0.0.2"),
            )
        ]
    }
    kubectl = tmp_path / "kubectl"
    kubectl.write_text(f"#!/bin/sh\ncat <<'E'\n{json.dumps(nodes)}\nE\n")
    kubectl.chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    ran = subprocess.run([SAMPLES / "cluster", "--list"], env=environment, check=True, capture_output=True)
    found = ansible.parse(json.loads(ran.stdout), Path("/x"))
    assert roles(found) == {"cp-1": "control_plane", "w-1": "worker"}
    assert found.machines[1].access.host == "10.0.0.2"
