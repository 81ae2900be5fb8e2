"""What an inventory says of becoming root and of jump hosts' keys, on its way into ssh and sudo."""

from __future__ import annotations

from pathlib import Path

from kubeboot.fleet.access import login
from kubeboot.host.ssh import exec
from kubeboot.host.ssh.hop import hops
from kubeboot.host.ssh.login import Login
from kubeboot.inventory.model import Access, Machine


def test_another_program_is_called_for_sudo() -> None:
    assert exec.sudo_command(("true",), asking=False, program="sudo.ws") == (
        *("env", "LC_ALL=C", "sudo.ws", "-n", "--"),
        "true",
    )


def test_the_jump_host_takes_the_machines_key(tmp_path: Path) -> None:
    """Also in the file for Ansible's ssh, where a path may have blanks."""
    key = tmp_path / "my key"
    key.touch()
    options = (("ProxyJump", "ops@192.0.2.1:2222"),)
    access = Access("10.0.0.1", key_file=str(key), jump_key_file=str(key), options=options)
    text = login.ssh_config(Machine("n1", frozenset({"worker"}), access))
    for way in (Login("n1", text), Login("n1", jump_key_file=str(key), options=options)):
        _, gate = hops(way.connection())
        assert (gate.user, gate.host, gate.port) == ("ops", "192.0.2.1", 2222)
        assert str(key) in map(str, gate.settings.get_files("identityfile"))
