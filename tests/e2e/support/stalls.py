"""Stall kubeboot's own connections to the API, while the cluster's components keep theirs.

From a workstation, kubeboot reaches the API through SSH. These connections belong to the login user on the
machines, so a packet filter can drop them alone.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager

from tests.e2e.support.harness import Lab

_RULES = """\
table inet stall {
  set ports { type inet_service; flags timeout; }
  chain output { type filter hook output priority -300; meta skuid vagrant tcp dport @ports counter drop; }
}
"""
_STALL = "nft 'add element inet stall ports { 6443 timeout 12s, 8443 timeout 12s }'"


@contextmanager
def stalled_api(lab: Lab, delay: float = 0.0, *, is_certain: bool = True) -> Iterator[None]:
    """Drop the packets for 12 seconds in every minute, first after `delay` seconds.

    `is_certain`: the block lasts long enough that a stall must hit it.
    """
    for machine in lab.machines:
        machine.run("nft", "-f", "-", stdin=_RULES.encode())
    for machine in reversed(lab.machines):
        script = f"sleep {delay}; while {_STALL}; do sleep 60; done"
        machine.run("systemd-run", "--collect", "--unit=stall", "sh", "-c", script)
    dropped = 0
    try:
        yield
    finally:
        for machine in lab.machines:
            machine.run("systemctl", "stop", "stall")
            table = machine.run("sh", "-c", "nft list table inet stall && nft delete table inet stall").out
            dropped += sum(map(int, re.findall(r"packets (\d+)", table)))
    print(f"stalls: {dropped} packets were dropped")
    assert dropped or not is_certain
