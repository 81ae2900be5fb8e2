"""A workstation process: for each line on stdin, it tries to lock the fleet and prints the outcome.

Arguments: the SSH configuration file, the machine, the clock offset in seconds, and the lock file.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path

from kubeboot.base import errors
from kubeboot.engine import journal
from kubeboot.fleet.access import locks
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.host.model import Facts
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.login import Login
from kubeboot.inventory.model import Machine


def main(config: str, name: str, wrong_by: str, lock: str) -> None:
    real = time.time
    time.time = lambda: real() + float(wrong_by)
    journal.LOCK = lock  # the machine is this host, whose real lock a test must not touch
    host = SshHost(Connection(Login(name, Path(config).read_text())))
    lead = ConnectedMachine(Machine(name, frozenset({"control_plane"})), host, Facts(name))
    for _ in sys.stdin:
        try:
            with locks.locked(lead, "up"):
                say("mine")
                sys.stdin.readline()
        except errors.Occupied as error:
            say(f"taken {error.message}")
        else:
            say("done")
    host.close()


def say(text: str) -> None:
    print(text, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
