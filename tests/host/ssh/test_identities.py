"""The keys that a login offers (files, agent keys, certificates), and the errors if none is accepted."""

from __future__ import annotations

import contextlib
import errno
import getpass
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.errors import EncryptedKey
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.login import Login
from tests.fakes.ssh_machine import PATIENT, failing
from tests.fakes.sshd import Sshd

pytestmark = [pytest.mark.ssh, pytest.mark.slow]


@pytest.fixture
def agent(sshd: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Yield the socket of an ssh-agent that holds the client key. SSH_AUTH_SOCK stays unset."""
    monkeypatch.delenv("SSH_AUTH_SOCK", raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    path = str(tmp_path / "agent.sock")
    environment = {**os.environ, "SSH_AUTH_SOCK": path}
    with subprocess.Popen(["ssh-agent", "-D", "-a", path], stdout=subprocess.PIPE) as process:
        try:
            # The socket exists before the agent listens. The agent prints its path once it listens.
            assert process.stdout is not None
            assert path.encode() in process.stdout.readline()
            subprocess.run(["ssh-add", "-q", sshd.folder / "client_key"], env=environment, check=True)
            yield path
        finally:
            process.kill()


@contextlib.contextmanager
def by(sshd: Sshd, *lines: str) -> Iterator[SshHost]:
    """Yield a host whose login uses only the given identity settings."""
    own = [line for line in sshd.ssh_config.splitlines() if "Identit" not in line]
    text = "\n".join((*own, *(f"  {line.format(folder=sshd.folder)}" for line in lines))) + "\n"
    with contextlib.closing(SshHost(Connection(Login(sshd.name, text, deadlines=PATIENT)))) as host:
        yield host


def test_a_missing_key_file_is_skipped(sshd: Sshd) -> None:
    with by(sshd, "IdentityFile {folder}/missing", "IdentityFile {folder}/client_key") as host:
        assert host.read("/etc/hostname")


def test_an_unreadable_key_file_is_skipped(sshd: Sshd, monkeypatch: pytest.MonkeyPatch) -> None:
    """The permission error is simulated, because the tests run as root, which can read every file."""
    sshd.make_key("closed")

    def closed(whole: Callable[[Path], object]) -> Callable[[Path], object]:
        def call(path: Path) -> object:
            if path.name == "closed":
                raise PermissionError(errno.EACCES, "Permission denied", str(path))
            return whole(path)

        return call

    for name in ("is_file", "read_bytes"):
        monkeypatch.setattr(Path, name, closed(getattr(Path, name)))
    with by(sshd, "IdentityFile {folder}/closed", "IdentityFile {folder}/client_key") as host:
        assert host.read("/etc/hostname")


@pytest.mark.parametrize("only", ["yes", "no"])
@pytest.mark.parametrize("listed", ["none", "client_key", "client_key.pub"])
def test_agent_keys_are_offered_according_to_identityfile_and_identitiesonly(
    sshd: Sshd, agent: str, only: str, listed: str
) -> None:
    """The private key is available only from the agent, or its file is encrypted."""
    sshd.make_key("other")
    if listed == "client_key":
        change = ["ssh-keygen", "-q", "-p", "-N", "geheim", "-f", sshd.folder / "client_key"]
        subprocess.run(change, check=True, stdout=subprocess.DEVNULL)
    file = "none" if listed == "none" else f"{{folder}}/{listed}"
    with by(sshd, f"IdentityAgent {agent}", f"IdentityFile {file}", f"IdentitiesOnly {only}") as host:
        if (only, listed) == ("yes", "none"):
            assert failing(host).reason == "KB_AUTH"
        else:
            assert host.read("/etc/hostname")


def test_identityagent_none_disables_the_agent(
    sshd: Sshd, agent: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSH_AUTH_SOCK", agent)
    with by(sshd, "IdentityFile none") as host:
        assert host.read("/etc/hostname")
    with by(sshd, "IdentityFile none", "IdentityAgent none") as host:
        assert failing(host).reason == "KB_AUTH"


def test_the_default_key_files_are_tried_if_none_is_configured(
    sshd: Sshd, agent: str, tmp_path: Path
) -> None:
    (tmp_path / ".ssh").mkdir()
    shutil.copy(sshd.folder / "client_key", tmp_path / ".ssh/id_ed25519")
    with by(sshd, "IdentityAgent none", "IdentitiesOnly yes") as host:
        assert host.read("/etc/hostname")


@pytest.mark.parametrize("where", ["file", "agent"])
def test_a_certificate_file_with_a_non_default_name_is_offered(sshd: Sshd, agent: str, where: str) -> None:
    folder = sshd.folder
    sshd.make_key("authority")
    sign = [
        "ssh-keygen",
        "-q",
        "-s",
        folder / "authority",
        "-I",
        "me",
        "-n",
        getpass.getuser(),
        folder / "client_key.pub",
    ]
    subprocess.run(sign, check=True)
    (folder / "client_key-cert.pub").rename(folder / "signed.pub")
    (folder / "authorized_keys").write_text(f"cert-authority {(folder / 'authority.pub').read_text()}")
    key = "IdentityFile {folder}/client_key" if where == "file" else "IdentityFile none"
    with by(sshd, key, f"IdentityAgent {agent}", "CertificateFile {folder}/signed.pub") as host:
        assert host.read("/etc/hostname")


def test_a_passphrase_is_required_only_after_all_other_keys_have_failed(sshd: Sshd, agent: str) -> None:
    sshd.make_key("locked", "geheim")
    lines = ("IdentityAgent none", "IdentitiesOnly yes", "IdentityFile {folder}/locked")
    with by(sshd, *lines) as host:
        error = failing(host)
        assert isinstance(error, EncryptedKey) and error.file == f"{sshd.folder}/locked"
    with by(sshd, *lines, "IdentityFile {folder}/client_key") as host:
        assert host.read("/etc/hostname")


def test_a_pkcs11_provider_is_named_in_the_error_with_a_hint_to_use_an_agent(sshd: Sshd, agent: str) -> None:
    with by(sshd, "IdentityAgent none", "IdentityFile none", "PKCS11Provider /lib/token.so") as host:
        error = failing(host)
    assert "/lib/token.so" in str(error) and "ssh-add -s" in str(error.hint)
