"""Inject the faults of seeded_faults.txt into a machine, read what preflight finds, and follow its fixes."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import re
from collections.abc import Iterator

from tests.e2e.support.harness import (
    SUPPORT,
    Machine,
)

USUAL = {"CgroupV1", "EtcdDisk", "Resolver"}
"""Findings expected on container machines: the kernel's cgroups, a shared disk and Docker's resolver."""
NOT_RUN = {
    "RebootRequired": "a container machine cannot reboot itself",
    "Kmsg": "the fix is made on the container's host",
    "DiskPressure-var-lib-kubelet": "only the operator knows which files can be deleted",
    "Inodes": "only the operator knows which files can be deleted",
    "Filesystem-var-lib-etcd": "the fix needs another disk",
    **dict.fromkeys(
        ("Service-k3s", "Service-rke2-server", "Service-k0scontroller", "Service-snap"),
        "kubeboot never prints a command that dismantles a running cluster",
    ),
}
"""The findings whose fixes cannot be run, with the reasons."""
DETACH_FILES = """
for file in /etc/hosts /etc/hostname /etc/resolv.conf; do
    if mountpoint -q $file; then cp $file /run/copy; umount $file; cp /run/copy $file; fi
done
"""
"""Replaces Docker's bind mounts with regular files, as other machines have them."""
_COMMAND = re.compile(r"(?:.*?: )?(.*?)(?: \([^()]*\))?")
"""The form of a fix: `introduction: COMMAND (remark)`, of which only the command is required."""
_AFFECTS_HOST = re.compile(r"\b(swapoff|modprobe|sysctl -w|timedatectl|reboot)\b")
FUNCTIONS = """
NAME=$(cat /etc/hostname)
file() { mkdir -p "${1%/*}" && echo "${2:-}" >"$1"; }
unit() {
    echo "$1" >/run/seed
    printf '[Service]\\nExecStart=sleep 600\\nExecReload=true\\n' >"/run/systemd/system/$1.service"
    [ -z "$2" ] || printf "$3" >"/run/systemd/system/$1.$2"
    systemctl daemon-reload && systemctl start "$1.service"
}
unseed() {
    read -r name </run/seed || return
    systemctl stop "$name.service"
    rm "/run/systemd/system/$name".*
    systemctl unmask "$name.service"
}
started() { # a unit that is there, without what it does
    there=/run/systemd/system/$1.service.d
    mkdir -p "$there"
    printf '[Service]\\nExecStart=\\nExecStart=true\\nExecStop=\\n' >"$there/seed.conf"
    systemctl daemon-reload && systemctl start "$1"
}
stopped() {
    systemctl stop "$1" && rm -r "/run/systemd/system/$1.service.d" && systemctl daemon-reload
}
port() {
    setsid python3 -c 'import socket, sys, time
kind = socket.SOCK_DGRAM if sys.argv[2:] else socket.SOCK_STREAM
held = socket.socket(socket.AF_INET, kind)
held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
held.bind(("0.0.0.0", int(sys.argv[1])))
sys.argv[2:] or held.listen()
open("/run/held", "w").close()
time.sleep(600)' "$@" >/dev/null 2>&1 &
    echo $! >/run/seed
    until [ -e /run/held ]; do sleep 0.05; done
    rm /run/held
}
"""


@dataclasses.dataclass(frozen=True)
class Fault:
    """A line of seeded_faults.txt."""

    finding: str
    seed: str
    undo: str
    arguments: tuple[str, ...]
    flag: str

    @contextlib.contextmanager
    def seeded_on(self, machine: Machine) -> Iterator[None]:
        machine.run("sh", "-c", FUNCTIONS + self.seed)
        try:
            yield
        finally:  # the fix may have left nothing to undo
            machine.run("sh", "-c", FUNCTIONS + self.undo, check=False)

    def follow(self, hint: str, machine: Machine) -> dict[str, dict[str, str]]:
        """Pass the hint's flag, or run its first command. Return the findings that remain."""
        if self.flag:
            assert self.flag.split()[0] in hint
            return findings(machine, *_fill_in(self.flag, machine).split())
        command = _COMMAND.fullmatch(re.split(r"; or\b", hint)[0])
        assert command and not _AFFECTS_HOST.search(command[1]), f"the host shares this kernel: {hint}"
        machine.run("sh", "-ec", _fill_in(command[1], machine), stdin=b"y\n")
        return findings(machine, *self.arguments)


def _fill_in(text: str, machine: Machine) -> str:
    return text.replace("NAME", machine.name).replace("ADDRESS", machine.address)


def faults() -> list[Fault]:
    lines = (SUPPORT / "seeded_faults.txt").read_text().splitlines()
    rows = (map(str.strip, f"{line}|".split("|")[:5]) for line in lines if not line.startswith("#"))
    return [Fault(name, seed, undo, tuple(more.split()), flag) for name, seed, undo, more, flag in rows]


def findings(machine: Machine, *more: str) -> dict[str, dict[str, str]]:
    """Return the findings of `kubeboot preflight` by name."""
    told = machine.run("kubeboot", "preflight", "-o", "json", *more, check=False)
    said = json.loads(told.out)
    assert "findings" in said, f"{said}\n{told.err}"
    return {finding["name"]: finding for finding in said["findings"]}
