"""A real OpenSSH server on loopback that tests start and stop."""

from __future__ import annotations

import contextlib
import getpass
import io
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from tests import needs
from tests.fakes import keys, ports

CONFIG = """\
Port {port}
ListenAddress 127.0.0.1
HostKey {folder}/host_key
AuthorizedKeysFile {folder}/authorized_keys
PidFile none
StrictModes no
UsePAM no
PasswordAuthentication no
KbdInteractiveAuthentication no
PermitRootLogin prohibit-password
LogLevel VERBOSE
SetEnv HOME={folder} {environment}
{more}
"""
CLIENT = """\
Host {name}
  HostName 127.0.0.1
  User {user}
  Port {port}
  UserKnownHostsFile {folder}/known_hosts
  StrictHostKeyChecking yes
  IdentityFile {folder}/client_key
  IdentitiesOnly yes
"""
SUDO = '#!/bin/sh\nwhile [ "$1" != -- ]; do shift; done; shift; exec "$@"\n'
"""Runs the command as the same user, so that an ordinary user's tests never call the real sudo."""
LISTENS = "Server listening on "


class Sshd:
    """An sshd with its port, its files and an ssh_config for logging in."""

    def __init__(self, folder: Path, port: int, name: str, more: str, environment: str) -> None:
        self.folder, self.port, self.name = folder, port, name
        folder.mkdir(parents=True, exist_ok=True)
        for key in ("host_key", "client_key"):
            self.make_key(key)
        shutil.copy(folder / "client_key.pub", folder / "authorized_keys")
        self.know()
        if os.getuid() != 0 and "PATH=" not in environment:
            (folder / "stand-ins").mkdir(exist_ok=True)
            (folder / "stand-ins/sudo").write_text(SUDO)
            (folder / "stand-ins/sudo").chmod(0o755)
            environment += f" PATH={folder}/stand-ins:/usr/local/bin:/usr/bin:/bin"
        values = {"port": self.port, "folder": folder, "more": more, "environment": environment}
        config = CONFIG.format(**values)
        (folder / "sshd_config").write_text(config)
        self._addresses = config.count("ListenAddress")
        self._process: subprocess.Popen[bytes] | None = None
        self._frozen: list[tuple[int, bytes]] = []

    def make_key(self, name: str, passphrase: str = "") -> None:
        """Generate an Ed25519 key pair in the server's directory."""
        keys.make(self.folder / name, passphrase)

    def know(self) -> None:
        """Write the current host key to the client's known_hosts file."""
        key = " ".join((self.folder / "host_key.pub").read_text().split()[:2])
        (self.folder / "known_hosts").write_text(f"[127.0.0.1]:{self.port} {key}\n")

    @property
    def ssh_config(self) -> str:
        """Return the client configuration in the format of `vagrant ssh-config`."""
        return CLIENT.format(name=self.name, user=getpass.getuser(), port=self.port, folder=self.folder)

    def start(self) -> None:
        """Start the server and wait until it listens."""
        if os.getuid() == 0:
            Path("/run/sshd").mkdir(mode=0o755, exist_ok=True)
        sshd = shutil.which("sshd") or "/usr/sbin/sshd"
        argv = [sshd, "-D", "-e", "-f", str(self.folder / "sshd_config")]
        log = (self.folder / "log").open("wb")
        self._process = subprocess.Popen(argv, stderr=log, start_new_session=True)
        log.close()
        while (said := (self.folder / "log").read_text()).count(LISTENS) < self._addresses:
            if self._process.poll() is not None:
                raise RuntimeError(f"sshd ended: {said}")
            time.sleep(0.002)

    def drop(self) -> None:
        """Kill every session, as a reboot does. The server keeps running."""
        for pid in self.sessions():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        while self._frozen:
            _end(*self._frozen.pop())

    def freeze(self) -> None:
        """Make every session stall; the sockets stay open."""
        for pid in self.sessions():
            self._frozen.append((pid, _status(pid)[_START_TIME]))
            os.kill(pid, signal.SIGSTOP)

    def sessions(self) -> list[int]:
        """Return the PIDs of the processes that serve connections."""
        assert self._process is not None
        return _below(self._process.pid)

    def stop(self) -> None:
        """Kill every session and the server. Suspend the server first, so that no new session starts."""
        if self._process is not None:
            self._process.send_signal(signal.SIGSTOP)
            self.drop()
            self._process.kill()
            self._process.wait()
            self._process = None


@contextlib.contextmanager
def running(folder: Path, name: str = "machine", more: str = "", environment: str = "") -> Iterator[Sshd]:
    """Run a server for the duration of the block. It may be stopped and restarted on the same port."""
    needs.require("linux", "sshd", "ssh")  # this computer is also the remote machine
    with ports.kept() as port:
        sshd = Sshd(folder, port, name, more, environment)
        sshd.start()
        try:
            yield sshd
        finally:
            sshd.stop()


_PARENT, _START_TIME = 1, 19


def _status(pid: int) -> list[bytes]:
    """Return the fields of /proc/PID/stat that follow the name."""
    with io.FileIO(f"/proc/{pid}/stat") as stat:
        return stat.read().rpartition(b")")[2].split()


def _end(frozen: int, start_time: bytes) -> None:
    """Kill a stopped process, which outlives its session, unless another one has taken its PID."""
    with contextlib.suppress(OSError):
        if _status(frozen)[_START_TIME] == start_time:
            os.kill(frozen, signal.SIGKILL)


def _below(parent: int) -> list[int]:
    children: dict[int, list[int]] = {}
    for pid in filter(str.isdigit, os.listdir("/proc")):  # noqa: PTH208 - pathlib is much slower
        with contextlib.suppress(OSError):
            children.setdefault(int(_status(int(pid))[_PARENT]), []).append(int(pid))
    found = list(children.get(parent, ()))
    for pid in found:
        found.extend(children.get(pid, ()))
    return found
