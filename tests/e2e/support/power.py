"""Power lab machines off and on."""

from __future__ import annotations

import socket
import subprocess

from kubeboot.base.errors import KubebootError
from tests.e2e.support.harness import Lab, Machine, eventually

_RENAME = """
rename="echo $1 $0 >>/etc/hosts; echo $0 >/etc/hostname; hostname $0"
sed -i "/^exec /i $rename" /usr/local/sbin/machine
eval "$rename"
"""
"""NAME ADDRESS. Docker resets the host name at each boot, so the entry point sets it too."""


def set_hostname(machine: Machine, hostname: str) -> None:
    """Give a machine a host name that survives a reboot."""
    machine.run("sh", "-euc", _RENAME, hostname, machine.address)


def container(lab: Lab, machine: Machine) -> str:
    return f"kubeboot-{lab.name}-{machine.name}"


def power(lab: Lab, machine: Machine, verb: str) -> None:
    """Power a machine off or on. After powering it on, wait until it has booted."""
    cable = _cable(container(lab, machine)) if verb != "start" else ""
    subprocess.run(("docker", verb, container(lab, machine)), check=True, stdout=subprocess.DEVNULL)
    if cable:  # Orphaned sockets can keep the old network namespace alive, where it would refuse connections.
        subprocess.run(("ip", "link", "delete", cable), check=False, stderr=subprocess.DEVNULL)
    if verb == "start":
        inside = ("docker", "exec", container(lab, machine), "systemctl", "is-system-running", "--wait")
        subprocess.run(inside, check=False, stdout=subprocess.DEVNULL)


def start_after_reboots(lab: Lab, *names: str) -> None:
    """Let Docker start these machines, by default all, again when they reboot, in place of firmware."""
    containers = (container(lab, each) for each in lab.machines if not names or each.name in names)
    subprocess.run(("docker", "update", "--restart=always", *containers), check=True)


def count_reboots(lab: Lab, *names: str) -> list[int]:
    command = ("docker", "inspect", "--format={{.RestartCount}}", *(container(lab, lab[n]) for n in names))
    return [int(each) for each in subprocess.check_output(command).split()]


def _cable(name: str) -> str:
    """Return the host's end of a running container's link to the lab's network, or else an empty string."""
    peer = ("docker", "exec", name, "cat", "/sys/class/net/eth1/iflink")
    index = subprocess.run(peer, check=False, capture_output=True, text=True).stdout.strip()
    link = socket.if_indextoname(int(index)) if index else ""
    return link if link.startswith("veth") else ""


def answers(machine: Machine) -> bool:
    try:
        return machine.run("true").code == 0
    except KubebootError:
        return False


def boot(lab: Lab, *names: str) -> None:
    """Power machines on in this order, and wait until each accepts SSH connections."""
    for machine in (lab[name] for name in names):
        subprocess.run(("docker", "start", container(lab, machine)), check=True, stdout=subprocess.DEVNULL)
    eventually("SSH", 120, lambda: all(answers(lab[name]) for name in names))
