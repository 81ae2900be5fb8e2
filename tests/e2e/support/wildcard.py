"""A search domain with a wildcard record, from a name server on one of the lab's own machines."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.e2e.support.harness import Lab, Machine, eventually
from tests.e2e.support.verifying import verify
from tests.e2e.support.workstation import kubeboot

_UNIT = "wildcard-dns"
_SERVER = r"""
import socket, sys
server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind((sys.argv[1], 53))
while True:
    query, sender = server.recvfrom(512)
    end = query.index(b"\0", 12)
    exists = query[12:end].lower().endswith(b"\4home\4test")
    count = int(exists and query[end + 1 : end + 3] == b"\0\1")
    head = bytes((0x81, 0x80 if exists else 0x83, 0, 1, 0, count, 0, 0, 0, 0))
    record = bytes.fromhex("c00c 0001 0001 00000001 0004") + socket.inet_aton(sys.argv[1])
    server.sendto(query[:2] + head + query[12 : end + 5] + record * count, sender)
"""
_DROP = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\ndns: {wildcardDomains: drop}\n"


@contextlib.contextmanager
def served(server: Machine, clients: Sequence[Machine]) -> Iterator[None]:
    """Give the machines the search domains home.test, which has a wildcard, and corp.test."""
    server.run("systemd-run", f"--unit={_UNIT}", "--collect", "python3", "-c", _SERVER, server.address)
    before = [each.run("cat", "/etc/resolv.conf").out for each in clients]
    try:
        for each in clients:
            text = f"nameserver {server.address}\nsearch home.test corp.test\n"
            each.run("tee", "/etc/resolv.conf", stdin=text.encode())
        eventually("the wildcard", 30, lambda: server.run("getent", "hosts", "a.home.test.", check=False).out)
        yield
    finally:
        for each, text in zip(clients, before, strict=True):
            each.run("tee", "/etc/resolv.conf", stdin=text.encode())
        server.run("systemctl", "stop", _UNIT)


def search_line(machine: Machine) -> str:
    return machine.run("grep", "^search", "/etc/kubernetes/resolv-without-wildcards.conf").out.strip()


def decide_in_existing_cluster(lab: Lab, cp: Machine, directory: Path) -> None:
    """`up`, `doctor` and `verify` fail until the user has chosen, and silence does not undo the choice."""
    assert "`dns.wildcardDomains: drop`" in kubeboot(lab, "up", code=1).err
    assert "Unprotected-kubelet/search-domains" in cp.run("kubeboot", "doctor", "-o", "json", check=False).out
    failures = json.loads(cp.run("kubeboot", "verify", "-o", "json", check=False).out)["failures"]
    assert {each["check"] for each in failures} == {"dns"} and "home.test" in str(failures), failures
    (config := directory / "cluster.yaml").write_text(_DROP)
    kubeboot(lab, "up", "--config", str(config))
    verify(cp)
    cp.run("systemctl", "kill", "--signal=STOP", _UNIT)
    try:
        kubeboot(lab, "plan")
    finally:
        cp.run("systemctl", "kill", "--signal=CONT", _UNIT)
    assert search_line(cp) == "search corp.test"


def create_cluster(lab: Lab, cp: Machine, nodes: Sequence[Machine]) -> None:
    """A new cluster needs no decision."""
    assert "SearchWildcard" in cp.run("kubeboot", "preflight", "-o", "json", check=False).out
    kubeboot(lab, "up")
    assert [search_line(each) for each in nodes] == ["search corp.test"] * len(nodes)
    verify(cp)
