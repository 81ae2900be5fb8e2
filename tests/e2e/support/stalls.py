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
  counter seen {}
  set ports { type inet_service; }
  chain output {
    type filter hook output priority -300;
    meta skuid vagrant tcp dport { 6443, 8443 } counter name seen
    meta skuid vagrant tcp dport @ports counter drop
  }
}
"""
_BEGIN = "nft 'add element inet stall ports { 6443, 8443 }'"
_END = "nft flush set inet stall ports"
_FIRST_PACKET = "until nft list counter inet stall seen | grep -q 'packets [1-9]'; do sleep 0.3; done"


@contextmanager
def stalled_api(lab: Lab, delay: float = 0.0) -> Iterator[None]:
    """Drop the packets for 12 seconds in every minute, first `delay` seconds after a machine's first one."""
    cycle = f"while {_BEGIN}; do sleep 12; {_END}; sleep 48; done"
    for machine in lab.machines:
        machine.run("nft", "-f", "-", stdin=_RULES.encode())
        if not delay:
            machine.run("sh", "-c", _BEGIN)
        script = f"{_FIRST_PACKET}; sleep {delay}; {cycle}"
        machine.run("systemd-run", "--collect", "--unit=stall", "sh", "-c", script)
    dropped = 0
    try:
        yield
    finally:
        for machine in lab.machines:
            machine.run("systemctl", "stop", "stall")
            table = machine.run("sh", "-c", "nft list table inet stall && nft delete table inet stall").out
            dropped += sum(map(int, re.findall(r"packets (\d+) bytes \d+ drop", table)))
    print(f"stalls: {dropped} packets were dropped")
    assert dropped
