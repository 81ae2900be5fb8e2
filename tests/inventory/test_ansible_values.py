"""Variable values as the real Ansible evaluates them: templates, vaults and ansible.cfg."""

from __future__ import annotations

import subprocess
import tempfile
from pathlib import Path
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.config.spec import NodeOptions, Taint
from kubeboot.inventory import ansible, ansible_messages, ansible_values
from kubeboot.inventory.model import Inventory, Machine

pytestmark = pytest.mark.slow

HOSTS = """\
[kube_control_plane]
n1 ansible_host="{{ ip | default(inventory_hostname) }}" ip=10.0.0.1 ansible_sudo_pass="{{ vaulted }}"
[kube_node]
n[2:3] ansible_user="{{ lookup('env', 'OPERATOR') }}" ansible_ssh_pass="{{ whole }}"
[bastion]
bastion ansible_host="{{ gate }}" ansible_user=ops
[others]
printer ansible_host="{{ nobody_defines_this }}"
[all:vars]
gate=192.0.2.1
"""
VARS = """\
base: pa
whole: "{{ base }}{{ lookup('env', 'SUFFIX') }}"
ansible_port: "{{ port | default(omit) }}"
rack: r1
key: /k
node_labels: {rack: "{{ rack }}"}
node_taints: ["{{ rack }}=x:NoSchedule"]
ansible_become_pass: !unsafe "hunter2{{x"
ansible_ssh_extra_args: "-o ProxyCommand='ssh gw {% if key is defined %}-i {{ key }}{% endif %}'"
oidc_url: https://id.example.org
kubeboot_cluster:
  apiServer: {extraArgs: [{name: oidc-issuer-url, value: "{{ oidc_url }}"}]}
"""
CONFIG = """\
[defaults]
remote_user=ubuntu
private_key_file=/from/configuration
host_key_checking=False
log_path={log}
verbosity=2
[ssh_connection]
ssh_args=-o ControlMaster=auto -o ServerAliveInterval=7
[privilege_escalation]
become_method=su
become_ask_pass=True
"""


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create an inventory with values that only Ansible can evaluate, and a vaulted password."""
    home = tmp_path_factory.mktemp("site")
    (home / "password").write_text("of the vault\n")
    (home / "group_vars").mkdir()
    (home / "hosts").write_text(HOSTS)
    with mock.patch.dict("os.environ", ANSIBLE_VAULT_PASSWORD_FILE=str(home / "password")):
        vault = ("ansible-vault", "encrypt_string", "--name", "vaulted", "hunter3 {{ y")
        vaulted = subprocess.run(vault, check=True, capture_output=True, text=True).stdout
    (home / "group_vars" / "all.yml").write_text(f"{VARS}{vaulted}")
    (home / "ansible.cfg").write_text(CONFIG.format(log=home / "log"))
    return home


@pytest.fixture(scope="module")
def found(home: Path) -> Inventory:
    """Read the inventory once with ansible.cfg in effect, and check that no temporary files remain."""
    (home / "tmp").mkdir()
    environment = {
        "ANSIBLE_VAULT_PASSWORD_FILE": str(home / "password"),
        "ANSIBLE_CONFIG": str(home / "ansible.cfg"),
        "OPERATOR": "joe",
        "SUFFIX": "ss",
    }
    with (
        mock.patch.dict("os.environ", environment),
        mock.patch.object(tempfile, "tempdir", str(home / "tmp")),
    ):
        read = ansible.read(home / "hosts")
    assert not list((home / "tmp").iterdir())
    return read


@pytest.fixture(scope="module")
def machines(found: Inventory) -> dict[str, Machine]:
    return {machine.name: machine for machine in found.machines}


def test_templates_are_evaluated_by_ansible(machines: dict[str, Machine]) -> None:
    assert (machines["n1"].access.host, machines["n2"].access.user) == ("10.0.0.1", "joe")
    assert (machines["n3"].access.password, machines["n3"].access.port) == ("pass", None)
    assert machines["n1"].node == NodeOptions(
        labels={"rack": "r1"}, taints=(Taint(key="r1", value="x", effect="NoSchedule"),)
    )
    assert ("ProxyCommand", "ssh gw -i /k") in machines["n1"].access.options


def test_unsafe_and_vaulted_text_may_have_braces(machines: dict[str, Machine]) -> None:
    assert machines["n2"].access.sudo_password == "hunter2{{x"
    assert machines["n1"].access.sudo_password == "hunter3 {{ y"


def test_the_cluster_configuration_is_evaluated_too(found: Inventory) -> None:
    (argument,) = found.cluster["apiServer"]["extraArgs"]
    assert argument == {"name": "oidc-issuer-url", "value": "https://id.example.org"}


def test_ansible_cfg_applies_where_no_variable_is_set(machines: dict[str, Machine]) -> None:
    first = machines["n1"].access
    assert (first.user, first.key_file, first.become_method) == ("ubuntu", "/from/configuration", "su")
    assert ("StrictHostKeyChecking", "no") in first.options and ("ServerAliveInterval", "7") in first.options


@pytest.fixture
def vaulted_site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Create an inventory whose path, names and address contain the vault's password or one of its values."""
    site = tmp_path / "shop"
    (site / "group_vars").mkdir(parents=True)
    (site / "hosts").write_text("[kube_control_plane]\nops-1 ansible_host=10.0.0.22\n")
    (site / "group_vars/all.yml").write_text("{ansible_user: ops, ansible_port: 22, ansible_become_pass: x1}")
    (tmp_path / "password").write_text("shop\n")
    monkeypatch.setenv("ANSIBLE_VAULT_PASSWORD_FILE", str(tmp_path / "password"))
    subprocess.run(("ansible-vault", "encrypt", site / "group_vars/all.yml"), check=True, capture_output=True)
    return site


def test_the_values_of_a_vaulted_file_are_not_redacted(vaulted_site: Path) -> None:
    (machine,) = ansible.read(vaulted_site).machines
    access = machine.access
    assert (machine.name, access.host, access.port) == ("ops-1", "10.0.0.22", 22)
    assert (access.user, access.sudo_password) == ("ops", "x1")


def test_a_skipped_file_is_noticed_although_its_path_is_redacted(vaulted_site: Path) -> None:
    (vaulted_site / "workers").write_text("[kube_node]\nw-1 ansible_host\n")
    with pytest.raises(errors.ConfigInvalid, match="cannot be read") as raised:
        ansible.read(vaulted_site)
    assert "workers" in raised.value.output and "DeprecationWarning" not in raised.value.output


def test_no_value_is_in_ansibles_log(found: Inventory, home: Path) -> None:
    assert found.machines and not (home / "log").exists()


def test_variables_that_cannot_be_evaluated_are_reported_with_file_and_line(tmp_path: Path) -> None:
    (tmp_path / "hosts").write_text(
        "[kube_control_plane]\nn1\nn2 ansible_user='{{ nobody }}'\n"
        "[all:vars]\nansible_become_password=hunter2{{x\n"
    )
    with pytest.raises(errors.ConfigInvalid) as raised:
        ansible.read(tmp_path / "hosts")
    assert raised.value.reason == "KB_INVENTORY" and "hunter2" not in repr(vars(raised.value))
    assert str(raised.value.output).splitlines() == [
        "n1, n2: ansible_become_password is a template that Ansible cannot evaluate (hosts:5)",
        "n2: ansible_user is a template that uses the undefined variable nobody (hosts:3)",
    ]
    assert "-K" in str(raised.value.hint)


def test_plain_inventories_need_one_call(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ansible_values, "_CONFIG_FILES", ())
    monkeypatch.setattr(ansible_values, "_ask", None)
    known = {"n1": {"ansible_host": "10.0.0.1", "ansible_password": "a}}b"}}
    assert ansible_values.evaluate("", tmp_path, known) == known


@pytest.mark.parametrize(
    ("written", "value", "refused"),
    [
        ("{{ nobody }}", "{{ nobody }}", True),
        ({"a": "{{ one }}", "b": ["x", "{{ nobody }}"]}, {"a": "1", "b": ["x", "{{ nobody }}"]}, True),
        ({"a": "{{ one }}", "b": "plain"}, {"a": "1", "b": "plain"}, False),
        ({"a": {"__ansible_unsafe": "{{ x }}"}}, {"a": "{{ x }}"}, False),
    ],
)
def test_a_template_that_an_old_ansible_returns_unchanged_counts_as_unevaluated(
    written: object, value: object, refused: bool
) -> None:
    assert ansible_values._has_template_left(written, value) is refused


KUBESPRAY = {
    "hosts": "[kube_control_plane]\nn1\n[kube_node]\nn2\n",
    "patches/kube-apiserver+merge.yaml": "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\nspec: {a: []}\n",
    "artifacts/admin.conf": "apiVersion: v1\nkind: Config\nusers:\n- name: a\n  user: {token: hunter2}\n",
    "credentials/kubeadm_certificate_key.creds": "0123456789abcdef\n",
}


def site(home: Path, **more: str) -> Path:
    for name, text in {**KUBESPRAY, **more}.items():
        (home / name).parent.mkdir(exist_ok=True)
        (home / name).write_text(text)
    return home


def test_kubesprays_other_files_in_the_inventory_are_ignored_with_verbose_ansible(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ANSIBLE_VERBOSITY", "1")
    assert [m.name for m in ansible.read(site(tmp_path)).machines] == ["n1", "n2"]


@pytest.mark.parametrize(
    "more",
    [
        {"more": "[kube_node\nn3 ansible_password=hunter2\n"},
        {"more.yaml": "kube_node: {hsots: {n3: {ansible_password: hunter2}}}\n"},
    ],
)
def test_a_file_whose_machines_are_lost_to_a_typo_is_an_error(tmp_path: Path, more: dict[str, str]) -> None:
    with pytest.raises(errors.ConfigInvalid, match="cannot be read") as raised:
        ansible.read(site(tmp_path, **more))
    assert "hunter2" not in str(raised.value.output)


@pytest.mark.parametrize(
    "said",
    [
        "[ERROR]: YAML parsing failed.\nOrigin: /x.yml:2:1\n\n1 a: b\n2 password: hunter2\n  ^ column 1\n",
        "[WARNING]: Failed to parse /x with ini plugin: Expected key=value host variable, got: hunter2\n",
        "[WARNING]:  * Failed to parse /x with ini plugin:\n/x:4: Expected key=value, got: a\nb hunter2\n",
        "Error parsing host definition 'n3 ansible_password=\"hunter2': No closing quotation\n",
        "[WARNING]:  * Failed to parse /x: Error parsing host\ndefinition 'n3\npassword=\"hunter2': No\n",
        "[WARNING]:  * Failed to parse /x: The offending\nline appears to be:  a:\nhunter2\n",
        "ERROR! parsing failed\n\nThe offending line appears to be:\n\na: hunter2\n\nb: hunter2\n^ here\n",
    ],
)
def test_source_lines_are_removed_from_ansibles_messages(said: str) -> None:
    shown = ansible_messages.without_source(said)
    assert "hunter2" not in shown and "pars" in shown
