"""Runs the README's commands on a lab's empty machines, as a user with sudo."""

from __future__ import annotations

from kubeboot.base import errors
from lablib import machine_state, tools
from lablib.machine_vagrant import CHECKOUT
from lablib.progress import say
from lablib.recording_transcript import Entry, Transcript

_FIRST, _WORKER = "cp-1", "worker-1"
INSTALL = "sudo install -m755 kubeboot.pyz /usr/local/bin/kubeboot"


def record(lab: machine_state.Lab) -> Transcript:
    """Install kubeboot, create a cluster of two machines, and return what the commands printed."""
    _require_empty(lab)
    _install(lab)
    init = _type(lab, _FIRST, "sudo kubeboot init")
    (join,) = (line for line in init.output if line.startswith("kubeboot join "))
    return {
        "init": init,
        "join": _type(lab, _WORKER, f"sudo {join}"),
        "kubeconfig": _type(lab, _FIRST, "mkdir -p ~/.kube && sudo kubeboot kubeconfig > ~/.kube/config"),
        "nodes": _type(lab, _FIRST, "kubectl get nodes"),
    }


def _require_empty(lab: machine_state.Lab) -> None:
    """The pages say that the output is from containers, and a repeated `init` prints other lines."""
    is_suitable = lab.provider == "docker" and all(map(lab.machine, (_FIRST, _WORKER)))
    if not is_suitable or any(
        _type(lab, each, "find /etc -maxdepth 1 -name kubernetes").output for each in (_FIRST, _WORKER)
    ):
        raise errors.UsageProblem(
            f"the lab `{lab.name}` does not have the empty containers {_FIRST} and {_WORKER}",
            hint="create a new one with `vagrant/lab up --name NAME --workers 1`",
        )


def _install(lab: machine_state.Lab) -> None:
    """Replace the lab's own launcher by the file that docs/install.md installs."""
    say("building kubeboot.pyz")
    tools.run((str(CHECKOUT / ".ci/package"),))
    for machine in (_FIRST, _WORKER):
        tools.run(("scp", "-F", str(lab.ssh_config), str(CHECKOUT / "dist/kubeboot.pyz"), f"{machine}:"))
        _type(lab, machine, "sudo rm /usr/local/bin/kubeboot")
        _type(lab, machine, INSTALL)


def _type(lab: machine_state.Lab, machine: str, command: str) -> Entry:
    say(f"{machine}$ {command.partition(' --token')[0]}")
    ssh = ("ssh", "-F", str(lab.ssh_config), "-o", "LogLevel=ERROR", machine)
    return Entry(machine, command, tools.run((*ssh, f"exec 2>&1; {command}")).splitlines())
