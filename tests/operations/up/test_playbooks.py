"""Playbooks run by the real ansible-runner against a real sshd."""

from __future__ import annotations

import getpass
import importlib.util
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.engine.events import Event, StepFinished
from kubeboot.fleet.access import login
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.runs import hooks
from kubeboot.fleet.runs.hooks import HookFailed, PlaybookRun
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.login import Login
from kubeboot.inventory.model import Access, Inventory, Machine
from tests.fakes import sshd as servers
from tests.fakes.sshd import Sshd

pytestmark = [
    pytest.mark.ssh,
    pytest.mark.slow,
    # ansible-runner 2.4.3 opens its logs this way, and starts Ansible on a terminal for password prompts.
    pytest.mark.filterwarnings(r"ignore:codecs.open\(\) is deprecated:DeprecationWarning:ansible_runner"),
    pytest.mark.filterwarnings(r"ignore:.* is multi-threaded, use of forkpty:DeprecationWarning:pty"),
]

GOOD = """\
- hosts: kube_node
  gather_facts: false
  become: false
  tasks:
  - name: Write a file
    copy: {{content: "{{{{ inventory_hostname }}}}", dest: {folder}/written}}
  - name: Not today
    command: "false"
    when: false
  - name: Fail a little
    command: "false"
    ignore_errors: true
"""
BAD = """\
- hosts: all
  gather_facts: false
  become: false
  tasks:
  - name: Look for what is not there
    command: cat /no/such/file
"""


@pytest.fixture
def sshd(tmp_path: Path) -> Iterator[Sshd]:
    """Start an sshd whose host key is known only to kubeboot, and is in none of ssh's known_hosts files.

    The path of the client's key contains spaces.
    """
    with servers.running(tmp_path / "sshd", "w-1") as server:
        text = server.ssh_config.replace(f"{server.folder}/known_hosts", "/dev/null")
        (server.folder / "client_key").rename(server.folder / "a client's key")
        text = text.replace(f"{server.folder}/client_key", f'"{server.folder}/a client\'s key"')
        (server.folder / "config").write_text(text)
        yield server


@pytest.fixture
def who(sshd: Sshd) -> Iterator[ConnectedMachine]:
    machine = Machine("w-1", frozenset({"worker"}), Access(config=str(sshd.folder / "config")))
    known = sshd.folder / "known_hosts"
    host = SshHost(Connection(Login("w-1", login.ssh_config(machine), known_hosts=(known,))))
    yield ConnectedMachine(machine, host, host.facts())
    host.close()


def ran(part: PlaybookRun) -> dict[str, str]:
    seen: list[Event] = []
    try:
        hooks.run_playbook(part, seen.append)
    finally:
        ends = {e.step.rpartition("/")[2]: e.state for e in seen if isinstance(e, StepFinished)}
    return ends


def book(server: Sshd, text: str) -> Path:
    path = server.folder / "book.yml"
    path.write_text(text)
    return path


def part(server: Sshd, text: str, inventory: Inventory, who: ConnectedMachine) -> PlaybookRun:
    return PlaybookRun(inventory, who, book(server, text), "w-1", "hook/before_host")


def test_ansible_is_installed() -> None:
    assert importlib.util.find_spec("ansible"), "the development environment has the extra `ansible`"


@pytest.mark.needs("linux", "terminals")
def test_ansible_connects_to_a_machine_of_the_cluster_file_as_kubeboot_does(
    sshd: Sshd, who: ConnectedMachine
) -> None:
    dead = Machine("w-2", frozenset({"worker"}), Access(host="192.0.2.1"))
    given = Inventory("cluster.yaml", (who.entry, dead))
    text = GOOD.format(folder=sshd.folder)
    assert ran(part(sshd, text, given, who)) == {"Write a file": "changed", "Not today": "skipped",
                                            "Fail a little": "ok"}  # fmt: skip
    assert (sshd.folder / "written").read_text() == "w-1"


def test_an_ansible_inventory_is_used_unchanged_and_a_failure_names_the_task(
    sshd: Sshd, who: ConnectedMachine
) -> None:
    options = "-o UserKnownHostsFile=/dev/null -o IdentitiesOnly=yes"
    hosts = sshd.folder / "hosts.ini"
    hosts.write_text(
        f"[kube_node]\nw-1 ansible_host=127.0.0.1 ansible_port={sshd.port} ansible_user={getpass.getuser()} "
        f"ansible_ssh_private_key_file=\"{sshd.folder}/a client's key\" ansible_ssh_common_args='{options}' "
        "ansible_ssh_extra_args='-o ServerAliveInterval=5'\n"
    )
    given = Inventory(str(hosts), (who.entry,), ansible_path=str(hosts))
    with pytest.raises(HookFailed) as raised:
        ran(part(sshd, BAD, given, who))
    assert "task `Look for what is not there`" in raised.value.message
    assert raised.value.reason == "KB_HOOK" and raised.value.host == "w-1"
