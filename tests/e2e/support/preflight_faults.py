"""Inject the faults of seeded_faults.txt into a machine, and read what preflight finds."""

from __future__ import annotations

import json

from tests.e2e.support.harness import (
    SUPPORT,
    Machine,
)

USUAL = {"CgroupV1", "EtcdDisk", "Resolver"}
"""Findings expected on container machines: the kernel's cgroups, a shared disk and Docker's resolver."""
FUNCTIONS = """
NAME=$(cat /etc/hostname)
file() { mkdir -p "${1%/*}" && echo "${2:-}" >"$1"; }
unit() { systemd-run --quiet --unit "$1" sleep 600 && echo "$1" >/run/seed; }
unseed() { systemctl stop "$(cat /run/seed)"; }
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


def faults() -> list[list[str]]:
    """Return each fault as: finding name, command to inject it, command to undo it, extra arguments."""
    lines = (SUPPORT / "seeded_faults.txt").read_text().splitlines()
    return [[part.strip() for part in line.split("|")] for line in lines if not line.startswith("#")]


def findings(machine: Machine, *more: str) -> set[str]:
    told = machine.run("kubeboot", "preflight", "-o", "json", *more, check=False)
    said = json.loads(told.out)
    assert "findings" in said, f"{said}\n{told.err}"
    return {finding["name"] for finding in said["findings"]}
