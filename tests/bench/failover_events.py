"""The injected failures, how each is reverted, and how long each may interrupt writes."""

from __future__ import annotations

import dataclasses
import subprocess
from collections.abc import Callable, Mapping
from typing import Literal

from lablib import machine_docker

from tests.bench.machines import Machine

DROP = b"""
table inet blackout {
  chain in { type filter hook prerouting priority -400; policy accept; iif != "lo" drop; }
  chain out { type filter hook output priority -400; policy accept; oif != "lo" drop; }
}
"""
"""Drop all incoming and outgoing packets, including the RST that is sent when a process exits."""

FREEZES = 5
"""The number of attempts to freeze a machine."""

Target = Literal["leader", "follower", "control plane", "worker", "virtual IP"]
Act = Callable[[Machine], None]


@dataclasses.dataclass(frozen=True)
class Event:
    """A kind of failure.

    `bar` is the limit in seconds between two acknowledged writes. `count` is the number of trials that
    tests/run --chaos runs.
    """

    name: str
    target: Target
    bar: float
    count: int
    strike: Act
    mend: Act
    window: float = 10.0
    """Seconds of writes after the failure is injected."""


@dataclasses.dataclass(frozen=True)
class Measured:
    """The result of one trial: its duration in seconds, its limit, and every violation that was found."""

    name: str
    on: str
    seconds: float
    bar: float
    problems: tuple[str, ...] = ()
    lost: int = 0
    haproxy_mib: float = 0.0
    gaps: Mapping[str, float] = dataclasses.field(default_factory=dict)
    """The longest gap between writes for each mode: a connection per write, or a persistent one."""


def late(name: str, on: str, seconds: float, bar: float) -> Measured:
    """Return the result of an event that must finish within `bar` seconds."""
    problems = () if seconds <= bar else (f"took {seconds:.1f} s, the bar is {bar:.0f} s",)
    return Measured(name, on, seconds, bar, problems)


def cut(machine: Machine) -> None:
    """Disconnect the machine from the network."""
    machine.run("nft", "-f", "-", stdin=DROP)


def reconnect(machine: Machine) -> None:
    machine.run("nft", "delete", "table", "inet", "blackout")


def power_off(machine: Machine) -> None:
    """Cut the network first, so that no dying process can close its connections, then kill the machine."""
    cut(machine)
    machine_docker.end(["docker", "kill"], [machine.container])


def power_on(machine: Machine) -> None:
    docker("start", machine)


def freeze(machine: Machine) -> None:
    """Freeze the machine, with retries: under load the kernel's freezer gives up and freezes nothing."""
    for left in reversed(range(FREEZES)):
        try:
            return docker("pause", machine)
        except subprocess.CalledProcessError:
            if not left:
                raise
    return None


def thaw(machine: Machine) -> None:
    docker("unpause", machine)


def signal(name: str, process: str) -> Act:
    """Return an action that sends a signal to every process of the given program."""

    def act(machine: Machine) -> None:
        machine.run("pkill", f"-{name}", "-f", f"^([^ ]*/)?{process} ")

    return act


def nothing(machine: Machine) -> None:
    """Do nothing, because the kubelet restarts the killed process."""


def docker(verb: str, machine: Machine) -> None:
    subprocess.run(("docker", verb, machine.container), check=True, stdout=subprocess.DEVNULL)


EVENTS = (
    Event("power-loss-leader", "leader", 5.0, 5, power_off, power_on),
    Event("power-loss-follower", "follower", 5.0, 5, power_off, power_on),
    Event("freeze-leader", "leader", 10.0, 5, freeze, thaw, 12.0),
    Event("freeze-follower", "follower", 10.0, 5, freeze, thaw, 12.0),
    Event("no-packets-leader", "leader", 10.0, 5, cut, reconnect, 12.0),
    Event("no-packets-follower", "follower", 10.0, 5, cut, reconnect, 12.0),
    Event("apiserver-killed", "control plane", 2.0, 5, signal("KILL", "kube-apiserver"), nothing, 6.0),
    Event(
        "apiserver-hung",
        "control plane",
        4.0,
        5,
        signal("STOP", "kube-apiserver"),
        signal("CONT", "kube-apiserver"),
    ),
    Event("etcd-killed-leader", "leader", 5.0, 3, signal("KILL", "etcd"), nothing),
    Event("etcd-killed-follower", "follower", 5.0, 2, signal("KILL", "etcd"), nothing),
    Event("haproxy-killed", "worker", 3.0, 5, signal("KILL", "haproxy"), nothing, 6.0),
)
VIRTUAL_IP = Event("power-loss-virtual-ip", "virtual IP", 8.0, 5, power_off, power_on, 15.0)
"""Runs only on request, because it needs a cluster with a virtual IP. VRRP itself takes 3.6 seconds."""
