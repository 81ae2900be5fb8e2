"""Runs Vagrant for a lab, and connects to the machines with Vagrant's SSH configuration."""

from __future__ import annotations

import json
import os
import re
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path

from kubeboot.base import errors
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.login import Deadlines, Login
from lablib import tools
from lablib.machine_state import PLAIN, Lab
from lablib.progress import say

CHECKOUT = Path(__file__).resolve().parent.parent.parent
PATIENT = Deadlines(connect=60, banner=120, auth=120, idle=120, answer=120)
"""Longer timeouts for emulated machines."""
_READY = re.compile(r"(\S+): Machine booted and ready")
_VANISHED = "Error: No such object"
"""Vagrant lists the host's containers, then inspects each, and fails if one has been removed in between."""
_ERASE_LINE = "\x1b[K"
_TRIES = 5
_HOME = "vagrant-home"
_SSH_ENTRY = """\
Host {name}
  HostName {address}
  User vagrant
  Port {port}
  UserKnownHostsFile /dev/null
  StrictHostKeyChecking no
  PasswordAuthentication no
  IdentityFile {key}
  IdentitiesOnly yes
  LogLevel FATAL
"""


def connect(lab: Lab, machine: str) -> SshHost:
    """Connect to a machine with kubeboot's own SSH client."""
    if not lab.ssh_config.exists():
        hint = f"vagrant/lab up --name {lab.name}"
        raise errors.Unreachable(f"the lab `{lab.name}` has never been started", hint=hint)
    patience = PATIENT if lab.provider == "qemu" or lab.emulated else Deadlines()
    config = lab.ssh_config.read_text(encoding="utf-8")
    return SshHost(Connection(Login(machine, config, deadlines=patience)))


def vagrant(lab: Lab, *argv: str) -> str:
    """Run Vagrant and return its output."""
    return tools.run(["vagrant", *argv], env=_environment(lab))


def running(lab: Lab) -> list[str]:
    """Return the names of the lab's running VMs."""
    return re.findall(r"(?m)^\d+,(\S+),state,running$", vagrant(lab, "status", "--machine-readable"))


def up(lab: Lab) -> None:
    """Run `vagrant up` and print one line per machine. Vagrant's full output is written to vagrant.log."""
    for tries_left in reversed(range(_TRIES)):
        code, lines = _up(lab)
        if not code:
            return
        if not tries_left or not any(_VANISHED in line for line in lines):
            tail = "\n  ".join(lines[-25:])
            raise errors.KubebootError(f"`vagrant up` exited with status {code}:\n  {tail}")


def _up(lab: Lab) -> tuple[int, list[str]]:
    started = time.monotonic()
    child = subprocess.Popen(
        ["vagrant", "up", "--parallel", "--no-color", "--provider", lab.provider],
        env={**os.environ, **_environment(lab)},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    )
    lines = []
    with child, (lab.directory / "vagrant.log").open("a") as log:
        for written in child.stdout or ():
            line = written.rpartition(_ERASE_LINE)[2]  # drops thousands of progress reports
            lines.append(line.rstrip())
            log.write(line)
            if ready := _READY.search(line):
                say(f"  {ready[1]} is ready after {time.monotonic() - started:.1f} s")
    return child.returncode, lines


def write_vagrantfile(lab: Lab) -> None:
    """Write a Vagrantfile to the lab's directory that loads this checkout's Vagrantfile.

    Vagrant identifies and locks a machine by its name and directory, so labs that shared the checkout's
    directory could not be started in parallel.
    """
    checkouts = json.dumps(str(CHECKOUT / "vagrant" / "Vagrantfile"))
    text = f'ENV["KUBEBOOT_LAB_FILE"] = File.join(__dir__, "lab.json")\nload {checkouts}\n'
    (lab.directory / "Vagrantfile").write_text(text)


def ssh_entry(name: str, address: str, port: int, key: Path) -> str:
    """Return a machine's section of an SSH configuration, as `vagrant ssh-config` prints it."""
    return _SSH_ENTRY.format(
        name=name, address=address, port=port, key=f'"{key}"' if " " in str(key) else key
    )


def note_ssh_config(lab: Lab) -> None:
    """Save the containers' SSH configuration. Vagrant takes seconds, so it is asked only if necessary."""
    key = lab.directory / _HOME / "insecure_private_key"
    if key.exists():
        text = "".join(ssh_entry(machine.name, machine.address, 22, key) + "\n" for machine in lab.machines)
    else:
        text = vagrant(lab, "ssh-config")
    partial = lab.ssh_config.with_name(".ssh-config")
    partial.write_text(text)
    partial.rename(lab.ssh_config)


def _environment(lab: Lab) -> Mapping[str, str]:
    found = {
        "VAGRANT_CWD": str(lab.vagrant_directory),
        "VAGRANT_DEFAULT_PROVIDER": lab.provider,
        "VAGRANT_CHECKPOINT_DISABLE": "1",
    }
    if lab.name == PLAIN:  # With the lab's file, the Vagrantfile does not call the lab in turn.
        return {**found, "KUBEBOOT_LAB_FILE": str(lab.directory / "lab.json")}
    if lab.provider != "docker":
        return found
    # a separate VAGRANT_HOME keeps the lab's files out of the user's, which has other providers' boxes
    return {**found, "VAGRANT_NO_PLUGINS": "1", "VAGRANT_HOME": str(lab.directory / _HOME)}
