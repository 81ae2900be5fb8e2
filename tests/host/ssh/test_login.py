"""How an inventory's settings for privilege escalation and jump host keys are passed to sudo and ssh."""

from __future__ import annotations

from pathlib import Path

from kubeboot.fleet.access import login
from kubeboot.host.ssh import exec
from kubeboot.host.ssh.hop import hops
from kubeboot.host.ssh.login import Login
from kubeboot.inventory.model import Access, Machine


def test_a_custom_sudo_program_is_used() -> None:
    assert exec.sudo_command(("true",), asking=False, program="sudo.ws") == (
        *("env", "LC_ALL=C", "sudo.ws", "-n", "--"),
        "true",
    )


def test_the_jump_host_can_use_the_machines_key(tmp_path: Path) -> None:
    """The same applies to the ssh_config generated for Ansible, where a path may contain spaces."""
    key = tmp_path / "my key"
    key.touch()
    options = (("ProxyJump", "ops@192.0.2.1:2222"),)
    access = Access("10.0.0.1", key_file=str(key), jump_key_file=str(key), options=options)
    text = login.ssh_config(Machine("n1", frozenset({"worker"}), access))
    for way in (Login("n1", text), Login("n1", jump_key_file=str(key), options=options)):
        _, gate = hops(way.connection())
        assert (gate.user, gate.host, gate.port) == ("ops", "192.0.2.1", 2222)
        assert str(key) in map(str, gate.settings.get_files("identityfile"))
