"""Capture the traffic between lab machines, and look for a text that their pods exchange."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import json
from collections.abc import Iterator, Sequence

from tests.e2e.support.harness import SUPPORT, Machine

MARKER = "readable-pod-traffic"
OUTER_INTERFACES = ("eth0", "eth1")
"""A container's interface with the default route, and the one in the cluster's network."""
_UNIT = """\
[Unit]
DefaultDependencies=no
After=local-fs.target
Before=containerd.service kubelet.service
[Service]
Type={kind}
ExecStart=python3 {command}
StandardOutput=append:{output}
StandardError=journal
[Install]
WantedBy=multi-user.target
"""
"""Starts before the first pod. Without default dependencies, it also runs until the end of a shutdown."""


@dataclasses.dataclass
class Captured:
    """`marked`: when and where the marker was readable. `udp`: the number of packets by destination port."""

    marked: list[str] = dataclasses.field(default_factory=list)
    udp: collections.Counter[int] = dataclasses.field(default_factory=collections.Counter)


@contextlib.contextmanager
def capturing(machine: Machine, interfaces: Sequence[str] = OUTER_INTERFACES) -> Iterator[Captured]:
    """Capture both directions during the block, even across reboots. The result is complete afterwards."""
    captured = Captured()
    with _running(machine, "packet_counter", "notify", MARKER, *interfaces) as lines:
        yield captured
    for counts in map(json.loads, lines):
        assert not counts["missed"], f"{machine.name}: the capture is incomplete: {counts}"
        captured.udp.update({int(port): number for port, number in counts["udp"].items()})
        if counts["marked"]:
            captured.marked.append("{time}: {marked} packets on {interface}".format(**counts))


def sending_marker(machine: Machine, *addresses: str) -> contextlib.AbstractContextManager[object]:
    """Send the marker from all pods of a machine to these pod addresses, even across reboots."""
    return _running(machine, "marker_sender", "exec", MARKER, *addresses)


@contextlib.contextmanager
def _running(machine: Machine, name: str, kind: str, *argv: str) -> Iterator[list[str]]:
    """Run a program of this directory as a service. The list has its lines of output after the block."""
    program, output, unit = f"/root/{name}.py", f"/root/{name}.out", f"/etc/systemd/system/{name}.service"
    machine.put(program, (SUPPORT / f"{name}.py").read_bytes())
    machine.put(unit, _UNIT.format(kind=kind, command=" ".join((program, *argv)), output=output).encode())
    machine.run("sh", "-ec", 'systemctl enable --no-reload "$0"; systemctl start "$0"', name)
    lines: list[str] = []
    try:
        yield lines
        machine.run("systemctl", "status", name)
    finally:
        machine.run("systemctl", "disable", "--now", name)
        lines += machine.run("cat", output).out.splitlines()
        machine.run("rm", program, output, unit)
