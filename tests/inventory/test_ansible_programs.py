"""Ansible is found by its executables, whichever Python it uses; a missing or broken one is reported."""

from __future__ import annotations

import importlib.util
import json
import sys
from pathlib import Path

import pytest

from kubeboot.base import errors
from kubeboot.inventory import ansible, ansible_programs, ansible_values

LISTED = {"_meta": {"hostvars": {"a": {}}}, "kube_control_plane": {"hosts": ["a"]}}


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Set up a Python without Ansible in system/, a PATH with only bin/, and an inventory."""
    monkeypatch.setattr(sys, "executable", str(tmp_path / "system/python3"))
    monkeypatch.setattr(sys, "prefix", sys.base_prefix)
    monkeypatch.setattr(ansible_values, "_CONFIG_FILES", ())
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.delenv("SUDO_USER", raising=False)
    (tmp_path / "hosts").touch()
    return tmp_path


def program(path: Path, script: str = "", interpreter: str = "/bin/sh") -> str:
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"#!{interpreter}\n{script}\n")
    path.chmod(0o755)
    return str(path)


def refusal(home: Path) -> errors.ConfigInvalid:
    with pytest.raises(errors.ConfigInvalid) as raised:
        ansible.read(home / "hosts")
    assert raised.value.reason == "KB_ANSIBLE"
    return raised.value


def test_an_ansible_that_this_python_cannot_import_is_used(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(importlib.util, "find_spec", lambda name: None)
    program(home / "bin/ansible-inventory", f"echo '{json.dumps(LISTED)}'")
    assert [machine.name for machine in ansible.read(home / "hosts").machines] == ["a"]


@pytest.mark.parametrize("manager", ["apt-get", "dnf", "zypper", None])
def test_without_ansible_the_hint_has_this_machines_command(home: Path, manager: str | None) -> None:
    if manager:
        program(home / "bin" / manager)
    command = f"sudo {manager} install" if manager else "pipx install"
    error = refusal(home)
    assert error.message.endswith("`ansible-inventory` is not on the PATH")
    assert error.hint == f"run `{command} ansible-core`, or list the machines as `hosts` in the Cluster file"


def test_sudo_and_a_virtual_environment_are_mentioned(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUDO_USER", "ops")
    monkeypatch.setattr(sys, "prefix", str(home))
    error = refusal(home)
    assert "sudo's PATH" in error.message and "kubeboot[ansible]" in str(error.hint)


def test_ansible_next_to_python_precedes_the_path_only_in_a_virtual_environment(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    system = program(home / "system/ansible-inventory")
    assert ansible_programs.require_ansible("", "") == system
    users = program(home / "bin/ansible-inventory")
    assert ansible_programs.require_ansible("", "") == users
    monkeypatch.setattr(sys, "prefix", str(home))
    assert ansible_programs.require_ansible("", "") == system


def test_an_ansible_whose_python_was_removed_is_named(home: Path) -> None:
    path = program(home / "bin/ansible-inventory", interpreter=str(home / "gone/python3"))
    assert (
        refusal(home).message == f"{path} cannot be started: the interpreter in its first line does not exist"
    )


def test_an_ansible_that_always_fails_is_not_an_inventory_error(home: Path) -> None:
    last = "ModuleNotFoundError: No module named ansible"
    program(home / "bin/ansible-inventory", f"echo 'Traceback (most recent call last):\n{last}' >&2; exit 1")
    assert refusal(home).output == last


def test_ansible_is_found_next_to_the_target_of_a_symlink(home: Path) -> None:
    link = home / "ansible-inventory"
    link.symlink_to(program(home / "elsewhere/ansible-inventory"))
    with pytest.raises(errors.ConfigInvalid, match="`ansible` is needed"):
        ansible_programs.beside(str(link), "ansible")
    program(home / "bin/ansible")
    own = program(home / "elsewhere/ansible")
    assert ansible_programs.beside(str(link), "ansible") == own
