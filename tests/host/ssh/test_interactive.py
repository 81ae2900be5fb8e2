"""`kubeboot ssh` and `kubeboot cp` against a real sshd."""

from __future__ import annotations

import getpass
import io
import json
import os
import select
import signal
import subprocess
import sys
import termios
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.base import errors
from kubeboot.host.ssh import exec
from kubeboot.host.ssh.interactive import copy, terminal
from tests.cli import support
from tests.fakes import sshd
from tests.fakes.ssh_machine import host_key, reached

pytestmark = [pytest.mark.ssh, pytest.mark.slow]

EVERY_BYTE = bytes(range(256)) * 300
SUDO = """#!/bin/sh
stty -echo 2>/dev/null
while [ "$1" != -- ]; do [ "$1" != -p ] || prompt=$2; shift; done; shift
until [ "$answer" = secret ]; do printf %s "$prompt" >&2; read -r answer || exit 1; done
BY_SUDO=yes exec "$@"
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[sshd.Sshd]:
    folder = tmp_path_factory.mktemp("interactive")
    (folder / "sudo").write_text(SUDO)
    (folder / "sudo").chmod(0o755)
    with sshd.running(folder, environment=f"PATH={folder}:/usr/bin:/bin") as running:
        yield running


def configure(server: sshd.Sshd, key: str = "") -> tuple[str, str]:
    login = {"host": "127.0.0.1", "port": server.port, "user": getpass.getuser()}
    login |= {"keyFile": f"{server.folder}/client_key", "hostKey": key or host_key(server)}
    hosts = [{"name": "cp-1", "role": "control-plane", "ssh": login}]
    path = server.folder / "cluster.yaml"
    path.write_text(json.dumps({"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster", "hosts": hosts}))
    return "--config", str(path)


@pytest.mark.needs("linux", "terminals")
def test_the_remote_terminal_gets_the_local_terminal_type_size_and_keystrokes(server: sshd.Sshd) -> None:
    script = (
        'trap "stty size" WINCH; trap "exit 7" INT; echo "$TERM é $(stty size)"; while :; do sleep 0.05; done'
    )
    argv = (sys.executable, "-m", "kubeboot", "ssh", *configure(server), "cp-1", "--", script)
    user, device = os.openpty()
    termios.tcsetwinsize(device, (31, 101))
    before, environment = termios.tcgetattr(device), {**os.environ, "TERM": "xterm-256color"}

    def expect(text: str) -> None:
        seen = b""
        while text.encode() not in seen:
            assert select.select([user], [], [], 60)[0], seen
            seen += os.read(user, 1000)

    with subprocess.Popen(argv, stdin=device, stdout=device, stderr=device, env=environment) as run:
        try:
            expect("xterm-256color é 31 101")
            termios.tcsetwinsize(device, (40, 120))
            run.send_signal(signal.SIGWINCH)
            expect("40 120")
            os.write(user, b"\x03")
            assert run.wait(60) == 7 and termios.tcgetattr(device) == before
        finally:
            run.kill()
            os.close(user)
            os.close(device)


def test_pipes_carry_every_byte_after_the_password(server: sshd.Sshd) -> None:
    argv = (sys.executable, "-m", "kubeboot", "ssh", "-K", *configure(server), "cp-1", "--")
    done = subprocess.run(
        (*argv, "sh", "-c", "cat; echo a >&2; exit 3"), input=b"secret\n" + EVERY_BYTE, capture_output=True
    )
    assert (done.returncode, done.stderr) == (3, b"a\n") and done.stdout == EVERY_BYTE


@pytest.mark.needs("linux", "terminals")
def test_sudo_gets_the_password_and_the_command_does_not(
    server: sshd.Sshd, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(exec, "ROOT", "nobody-at-all")
    argv, output = ("sh", "-c", f'echo "$BY_SUDO {exec.SUDO_PROMPT}"; cat'), io.BytesIO()
    with Path(os.devnull).open("rb") as nothing:
        with reached(server, sudo_password="secret") as host:
            assert terminal.run(host.connection, argv, nothing, output, root=True) == 0
            request = copy.CopyRequest((f"{server.folder}/sudo",), str(tmp_path), uploads=False, root=True)
            assert copy.copy(host.connection, request, print) == 1
        assert output.getvalue() == f"yes {exec.SUDO_PROMPT}\r\n".encode()
        with reached(server, sudo_password="wrong") as host, pytest.raises(errors.Unreachable) as refused:
            terminal.run(host.connection, argv, nothing, output, root=True)
    assert refused.value.reason == "KB_SUDO"


@pytest.mark.parametrize(("here", "there"), [("", "cp-1:"), ("cp-1:", "")], ids=["to", "from"])
def test_a_tree_is_copied(server: sshd.Sshd, tmp_path: Path, here: str, there: str) -> None:
    source, target, name = tmp_path / "tree", tmp_path / "to/tree", "sub/a {host} é:*"
    for path, data, mode in (
        (source / name, EVERY_BYTE, 0o4750),
        (source / "key", b"new", 0o644),
        (target / "key", b"old", 0o600),
    ):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)
        path.chmod(mode)
    (source / "loop").symlink_to(".")
    done = support.run("cp", *configure(server), "-r", f"{here}{source}/", f"{there}{target.parent}")
    assert done.code == 0 and "loop was skipped" in done.err and "copied 2 files" in done.err, done.err
    files = (path for path in target.rglob("*") if path.is_file())
    found = {
        str(path.relative_to(target)): (path.read_bytes(), path.stat().st_mode & 0o7777) for path in files
    }
    assert found == {name: (EVERY_BYTE, 0o750), "key": (b"new", 0o600)}


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        ("a b", 2, "between this computer and exactly one remote machine"),
        ("cp-1:a cp-1:b", 2, "between this computer and exactly one remote machine"),
        ("cp-9:a .", 4, "no group or machine `cp-9`"),
        ("cp-1:{0}/sudo cp-1:{0}/none .", 1, "none does not exist"),
        ("cp-1:{0} .", 1, "--recursive"),
        ("cp-1:{0}/sudo none/", 1, "the directory none/ does not exist"),
    ],
)
def test_an_invalid_copy_request_writes_nothing(
    server: sshd.Sshd,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    arguments: str,
    code: int,
    message: str,
) -> None:
    monkeypatch.chdir(tmp_path)
    done = support.run("cp", *configure(server), *arguments.format(server.folder).split())
    assert done.code == code and message in done.err and not list(tmp_path.iterdir()), done.err


def test_a_wrong_host_key_is_refused(server: sshd.Sshd) -> None:
    other = (server.folder / "client_key.pub").read_text().strip()
    done = support.run("ssh", *configure(server, other), "cp-1", "--", "true")
    assert done.code == 5 and "KB_HOST_KEY" in done.err


@pytest.mark.parametrize(("here", "there"), [("", "cp-1:"), ("cp-1:", "")])
@pytest.mark.parametrize("sources", ["a/pki/ca.key b/pki/ca.key", "a/pki b/pki", "a/pki/. b/pki/ca.key"])
def test_sources_with_the_same_target_are_refused_before_anything_is_copied(
    server: sshd.Sshd, tmp_path: Path, here: str, there: str, sources: str
) -> None:
    for name in ("a", "b"):
        (tmp_path / name / "pki").mkdir(parents=True)
        (tmp_path / name / "pki/ca.key").write_text(name)
    (target := tmp_path / "to").mkdir()
    paths = (f"{here}{tmp_path}/{source}" for source in sources.split())
    done = support.run("cp", *configure(server), "-r", *paths, f"{there}{target}")
    assert done.code == 1 and "would both be copied to" in done.err and not list(target.iterdir()), done.err


@pytest.mark.parametrize(
    ("here", "there", "umask", "mode"), [("", "cp-1:", 0, 0o755), ("cp-1:", "", 0o27, 0o750)]
)
def test_a_umask_applies_to_a_new_file(
    server: sshd.Sshd, tmp_path: Path, here: str, there: str, umask: int, mode: int
) -> None:
    (tmp_path / "a").touch()
    (tmp_path / "a").chmod(0o777)
    arguments, before = configure(server), os.umask(umask)
    try:
        support.run("cp", *arguments, f"{here}{tmp_path}/a", f"{there}{tmp_path}/b")
    finally:
        os.umask(before)
    assert (tmp_path / "b").stat().st_mode & 0o777 == mode
