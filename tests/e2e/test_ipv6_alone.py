"""An IPv6-only cluster: three control planes with a virtual IP, behind default-drop firewalls."""

from __future__ import annotations

import subprocess
import time

import pytest

from tests.e2e.support.harness import Lab, Machine, eventually
from tests.e2e.support.ip_families import IPV6, address, check_network
from tests.e2e.support.kube import kubectl
from tests.e2e.support.on_machine import join_command

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.machines(control_planes=3, workers=1, ipv6=True),
]

RULES = b"""
table ip6 site {
	chain input {
		type filter hook input priority filter; policy drop;
	}
}
"""
LONGEST = 8.0
"""Maximum seconds that the virtual IP may be unavailable. VRRP itself takes less than four."""


def has_answer(machine: Machine, virtual: str) -> bool:
    url = f"https://[{virtual}]:8443/readyz"
    return machine.run("curl", "-ksf", "-m", "1", "-o", "/dev/null", url, check=False).code == 0


def test_the_cluster_works_and_the_virtual_ip_fails_over(lab: Lab) -> None:
    first, worker = lab["cp-1"], lab["worker-1"]
    own = address(first)
    virtual = f"{own.rpartition(':')[0]}:100"
    for machine in lab.machines:
        machine.run("nft", "-f", "-", stdin=RULES)
    advertised = ("--apiserver-advertise-address", own, "--virtual-ip", virtual)
    first.run("kubeboot", "init", *IPV6, *advertised, "--open-firewall", "--upload-certs")
    key = first.run("kubeboot", "certs", "upload").out.strip()
    command = join_command(first)
    assert command[2] == f"[{virtual}]:8443"
    for name in ("cp-2", "cp-3"):
        lab[name].run(*command, "--control-plane", "--certificate-key", key, "--open-firewall")
    worker.run(*command, "--open-firewall")
    check_network(lab, [6])
    holder = next(m for m in lab.machines if f" {virtual}/" in m.run("ip", "-6", "-o", "address").out)
    assert has_answer(worker, virtual)
    argv = ("docker", "kill", f"kubeboot-{lab.name}-{holder.name}")
    subprocess.run(argv, check=True, stdout=subprocess.DEVNULL)
    gone = time.monotonic()
    eventually("the virtual address answers", 60, lambda: has_answer(worker, virtual))
    seconds = time.monotonic() - gone
    print(f"the virtual address answers {seconds:.1f} s after {holder.name} has lost power")
    assert seconds < LONGEST
    left = next(machine for machine in lab.machines if machine is not holder)
    kubectl(left, "wait", "--for=condition=Ready", "--timeout=60s", "node", worker.name, left.name)
