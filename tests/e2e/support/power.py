"""Power lab machines off and on."""

from __future__ import annotations

import subprocess

from kubeboot.errors import KubebootError
from tests.e2e.support.harness import Lab, Machine, eventually


def container(lab: Lab, machine: Machine) -> str:
    return f"kubeboot-{lab.name}-{machine.name}"


def power(lab: Lab, machine: Machine, verb: str) -> None:
    """Power a machine off or on. After powering it on, wait until it has booted."""
    subprocess.run(("docker", verb, container(lab, machine)), check=True, stdout=subprocess.DEVNULL)
    if verb == "start":
        inside = ("docker", "exec", container(lab, machine), "systemctl", "is-system-running", "--wait")
        subprocess.run(inside, check=False, stdout=subprocess.DEVNULL)


def answers(machine: Machine) -> bool:
    try:
        return machine.run("true").code == 0
    except KubebootError as error:
        print(error.message)
        return False


def boot(lab: Lab, *names: str) -> None:
    """Power machines on in this order, and wait until each accepts SSH connections."""
    for machine in (lab[name] for name in names):
        machine.host.close()  # A power cut leaves the old connection half open.
        subprocess.run(("docker", "start", container(lab, machine)), check=True, stdout=subprocess.DEVNULL)
    eventually("SSH", 120, lambda: all(answers(lab[name]) for name in names))
