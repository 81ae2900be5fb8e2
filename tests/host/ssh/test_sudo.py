"""A non-root user becomes root whatever sudo and login shells print. A disconnect is not a sudo refusal."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kubeboot.base import retries
from kubeboot.host.ssh import exec
from kubeboot.host.ssh.errors import SudoPasswordNeeded
from tests.fakes import sshd as servers
from tests.fakes.ssh_machine import failing, reached
from tests.fakes.sshd import Sshd

pytestmark = pytest.mark.ssh

RUN = 'while [ "$1" != -- ]; do shift; done; shift; exec "$@"'
"""The script of a fake sudo that runs the command."""
UNRESOLVED = "echo 'sudo: unable to resolve host node1: Name or service not known' >&2"


@pytest.fixture
def sudo(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., Sshd]]:
    """Yield a factory for a server with a scripted fake sudo on its PATH and a simulated non-root user."""
    monkeypatch.setattr(exec, "ROOT", "nobody-at-all")
    with contextlib.ExitStack() as stack:

        def make(script: str, more: str = "") -> Sshd:
            folder = tmp_path / "bin"
            folder.mkdir()
            (folder / "sudo").write_text(f"#!/bin/sh\n{script}\n")
            (folder / "sudo").chmod(0o755)
            path = f"PATH={folder}:/usr/bin:/bin"
            return stack.enter_context(servers.running(tmp_path / "sshd", more=more, environment=path))

        yield make


def test_sudo_runs_non_interactively_if_no_password_is_given(
    sudo: Callable[..., Sshd], tmp_path: Path
) -> None:
    with reached(sudo(f'echo "$LC_ALL $*" >{tmp_path}/asked; {RUN}')) as host:
        assert host.read("/etc/hostname") == Path("/etc/hostname").read_bytes()
    assert (tmp_path / "asked").read_text().startswith("C -n -- ")


@pytest.mark.parametrize(
    "said",
    [
        "sudo: a password is required",
        "sudo: interactive authentication is required",
        "sudo: a terminal is required to read the password; either use the -S option",
        "stty: 'standard input': Inappropriate ioctl for device\nsudo: a password is required",
        "sudo: unable to resolve host node1: Name or service not known\nsudo: a password is required\n",
    ],
)
def test_a_required_password_raises_sudo_password_needed(sudo: Callable[..., Sshd], said: str) -> None:
    with reached(sudo(f'cat >&2 <<"END"\n{said}\nEND\nexit 1')) as host:
        error = failing(host)
    assert isinstance(error, SudoPasswordNeeded) and not error.refused
    assert str(error).endswith(next(line for line in said.splitlines() if "required" in line))


@pytest.mark.parametrize(
    ("script", "hint"),
    [
        ("echo 'sudo: sorry, you must have a tty to run sudo' >&2; exit 1", "!requiretty"),
        ("echo 'ops is not in the sudoers file.' >&2; exit 1", "ALL=(ALL) ALL"),
        ("echo 'sudo: account validation failure, is your account locked?' >&2; exit 1", "sudo true"),
        ("echo \"env: 'sudo': No such file or directory\" >&2; exit 127", "install sudo"),
    ],
)
def test_a_sudo_refusal_is_reported_with_a_matching_hint(
    sudo: Callable[..., Sshd], script: str, hint: str
) -> None:
    with reached(sudo(script)) as host:
        error = failing(host)
    assert not isinstance(error, SudoPasswordNeeded)
    assert (error.reason, hint in str(error.hint)) == ("KB_SUDO", True)


@pytest.mark.parametrize("status", [1, 127])
def test_a_command_that_fails_after_a_sudo_warning_is_not_a_sudo_refusal(
    sudo: Callable[..., Sshd], status: int
) -> None:
    with reached(sudo(f"{UNRESOLVED}; {RUN}")) as host:
        result = host.connection.run(("sh", "-c", f"echo no >&2; exit {status}"), (), 30.0)
    assert (result.status, result.err) == (status, b"no\n")


PROMPTS = {
    "sudo": ('printf "%s" "$3"', "Sorry, try again."),
    "sudo-rs": ('printf "[sudo: %s] Password: " "$3"', "sudo: Authentication failed, try again."),
}


@pytest.mark.parametrize("kind", PROMPTS)
@pytest.mark.parametrize("password", ["geheim es", "falsch"])
def test_the_password_is_sent_once_to_every_sudo_implementation(
    sudo: Callable[..., Sshd], tmp_path: Path, kind: str, password: str
) -> None:
    ask, sorry = PROMPTS[kind]
    script = f"""
        echo "We trust you have received the usual lecture." >&2
        for attempt in 1 2 3; do
            {ask} >&2
            IFS= read -r word || exit 1
            echo "$word" >>{tmp_path}/words
            echo >&2
            [ "$word" != "geheim es" ] || {{ {RUN}; }}
            echo "{sorry}" >&2
        done
        exit 1"""
    with reached(sudo(script), sudo_password=password) as host:
        if password == "falsch":
            error = failing(host)
            assert isinstance(error, SudoPasswordNeeded) and error.refused
            assert str(error).endswith(sorry)
        else:
            result = host.connection.run(("cat",), iter((b"input",)), 30.0)
            assert (result.out, result.err) == (b"input", b"")
    assert (tmp_path / "words").read_text() == f"{password}\n"


def test_a_disconnect_during_sudo_is_not_a_sudo_refusal(sudo: Callable[..., Sshd], tmp_path: Path) -> None:
    """The first sudo kills its own session, and the read is repeated on a new connection."""
    gone = f"[ -e {tmp_path}/gone ] || {{ : >{tmp_path}/gone; kill -9 $PPID; exit 1; }}; {RUN}"
    with reached(sudo(gone), sudo_password="geheim") as host:
        assert host.read("/etc/hostname")


@pytest.mark.slow
def test_a_sudo_that_never_starts_the_command_times_out(
    sudo: Callable[..., Sshd], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exec, "START_TIMEOUT", 0.2)
    chatty = sudo("while :; do echo words >&2; done")
    with reached(chatty, sudo_password="geheim") as host, retries.briefly():
        assert "did not start the command in time" in str(failing(host))
