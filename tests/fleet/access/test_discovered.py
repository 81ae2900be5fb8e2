"""A discovered machine is not asked for root if the login user can see that it is a stranger."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import paramiko
import pytest

from kubeboot.base import clocks
from kubeboot.cluster.machine.affiliation import KnownCluster
from kubeboot.fleet.access import connect
from kubeboot.fleet.access.discovered import Discovered, Trust, Unproven
from kubeboot.fleet.access.login import LoginPrompter
from kubeboot.host.ssh import exec
from kubeboot.inventory.model import Access, Machine
from kubeboot.operations.remote import ssh_and_cp
from kubeboot.pki import build
from tests.fakes import keys, swarm

OWN, OTHER = (build.authority("ca", build.new_key(), days=1, at=clocks.utc_now()) for _ in range(2))


class Stranger(swarm.Session):
    """Has this CA certificate, or no cluster at all, and refuses every sudo."""

    def __init__(self, authority: bytes) -> None:
        super().__init__(0, 0.0)
        self.authority, self.commands = authority, []

    def _answer(self, channel: paramiko.Channel, command: str) -> None:
        self.commands.append(command)
        with contextlib.suppress(OSError, EOFError):
            if "sudo" in command:
                channel.sendall_stderr(b"ops is not in the sudoers file.\n")
            else:
                channel.sendall_stderr(exec.START_MARK)
                channel.sendall(exec.START_MARK + self.authority)
            channel.send_exit_status(0 if self.authority and "sudo" not in command else 1)
            channel.shutdown_write()
            channel.makefile("rb").read()
            channel.close()


@contextlib.contextmanager
def discovered_at(server: Stranger, folder: Path) -> Iterator[tuple[Machine, LoginPrompter]]:
    for name in ("host", "client"):
        keys.make(folder / name)
    (folder / "config").write_text(f"IdentityAgent none\nUserKnownHostsFile {folder}/none\n")
    host_key = paramiko.Ed25519Key.from_private_key_file(str(folder / "host"))
    with socket.create_server(("127.0.0.1", 0)) as listener, contextlib.ExitStack() as stack:

        def serve() -> None:
            transport = stack.enter_context(paramiko.Transport(listener.accept()[0]))
            transport.add_server_key(host_key)
            transport.start_server(threading.Event(), server)

        threading.Thread(target=serve, daemon=True).start()
        access = Access(
            "127.0.0.1",
            "ops",
            listener.getsockname()[1],
            str(folder / "client"),
            config=str(folder / "config"),
            host_keys=(f"{host_key.get_name()} {host_key.get_base64()}",),
        )
        trust = Trust(KnownCluster("id", OWN, frozenset()))
        entry = Discovered("w-9", "worker").on_probation(Machine("w-9", frozenset(), access), trust)
        yield entry, LoginPrompter(folder / "known", lambda *_: False, lambda _: None, sudo_password="secret")


@pytest.mark.parametrize("authority", [b"", OTHER, OWN], ids=["empty", "other", "own"])
def test_only_a_possible_member_is_asked_for_root(authority: bytes, tmp_path: Path) -> None:
    server = Stranger(authority)
    with (
        discovered_at(server, tmp_path) as (entry, prompter),
        connect.connect_all([entry], lambda event: None, prompter) as result,
    ):
        assert isinstance(result.failures["w-9"], Unproven) == (authority != OWN)
    assert any("sudo" in command for command in server.commands) == (authority == OWN)


def test_ssh_and_cp_refuse_a_stranger(tmp_path: Path) -> None:
    with (
        discovered_at(Stranger(b""), tmp_path) as (entry, prompter),
        pytest.raises(Unproven, match="is in no cluster"),
        ssh_and_cp.connect(entry, prompter, root=False),
    ):
        pass
