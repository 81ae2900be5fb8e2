"""Different login shells, and the text that their startup files print before a command's output."""

from __future__ import annotations

import getpass
import io
from pathlib import Path

import pytest

from tests import needs
from tests.fakes import sshd as servers
from tests.fakes.owners import OWNER
from tests.fakes.ssh_machine import failing, free, reached

pytestmark = pytest.mark.ssh

ODD = "a'b\"c !d \\e \\\\f $HOME `id` %s %% \\n\nline ü"
GREETING = "echo Welcome; printf 'no line end'; echo 'stty: standard input: not a tty' >&2"


def behind(shell: str, before: str = ":") -> str:
    """Return the sshd configuration that simulates a login shell. `before` simulates its startup files."""
    return f'ForceCommand {before}; exec {shell} -c "$SSH_ORIGINAL_COMMAND"'


@pytest.mark.parametrize("shell", ["bash", "dash", "tcsh", "fish"])
def test_every_login_shell_passes_commands_through_unchanged(tmp_path: Path, shell: str) -> None:
    needs.require("linux", shell)
    with servers.running(tmp_path / "sshd", more=behind(shell)) as server, reached(server) as host:
        said, out = ("printf", "%s", ODD), io.BytesIO()
        assert host.connection.run(said, (), 30.0).out == ODD.encode()
        assert host.connection.run(said, iter(()), 30.0).out == ODD.encode()
        assert host.connection.stream(said, None, out, io.BytesIO()) == 0
        assert out.getvalue() == ODD.encode()
        file = tmp_path / "file"
        host.write(str(file), ODD.encode(), owner=OWNER)
        assert file.read_bytes() == host.read(str(file)) == ODD.encode()


def test_login_greetings_are_not_part_of_a_commands_output(tmp_path: Path) -> None:
    with servers.running(tmp_path / "sshd", more=behind("bash", GREETING)) as server, reached(server) as host:
        assert host.read("/etc/hostname") == Path("/etc/hostname").read_bytes()
        lock = str(tmp_path / "lock")
        with host.lock(lock, "a test"):
            assert not free(lock)
        out, err = io.BytesIO(), io.BytesIO()
        assert host.connection.stream(("echo", "done"), None, out, err) == 0
        assert (out.getvalue(), err.getvalue()) == (b"done\n", b"")
        result = host.connection.run(("cat",), iter((b"input",)), 30.0)
        assert (result.out, result.err) == (b"input", b"")


def test_a_connection_is_relayed_despite_a_login_greeting(tmp_path: Path) -> None:
    more = f"AllowTcpForwarding no\n{behind('bash', GREETING)}"
    with (
        servers.running(tmp_path / "sshd", more=more) as server,
        reached(server) as host,
        host.connection.dial("127.0.0.1", server.port, 10.0) as there,
    ):
        assert there.recv(4) == b"SSH-"


def test_the_message_of_an_account_that_cannot_run_commands_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kubeboot.host.ssh.exec.ROOT", getpass.getuser())
    words = 'Please login as the user "ubuntu" rather than the user "root".'
    more = f"ForceCommand echo '{words}'; exit 142"
    with servers.running(tmp_path / "sshd", more=more) as server, reached(server) as host:
        error = failing(host)
    assert error.reason == "KB_AUTH" and str(error).endswith(words)
