"""The lookup of wildcards with the real C library, in namespaces that have only a loopback interface."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from kubeboot.host import name_lookups
from tests.variants import long

pytestmark = [pytest.mark.needs("linux", "root", "ip", "unshare"), pytest.mark.slow]
SERVE_AND_RUN = r"""
import socket, subprocess, sys, threading
server, silent = (socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for _ in range(2))
server.bind(("127.0.0.1", 53))
silent.bind(("127.0.0.2", 53))
def serve():
    while True:
        query, sender = server.recvfrom(512)
        end = query.index(b"\0", 12)
        exists = query[12:end].endswith(b"\4home\4test")
        count = int(exists and query[end + 1 : end + 3] == b"\0\1")
        head = bytes((0x81, 0x80 if exists else 0x83, 0, 1, 0, count, 0, 0, 0, 0))
        record = bytes.fromhex("c00c 0001 0001 00000001 0004 c0000250")
        server.sendto(query[:2] + head + query[12 : end + 5] + record * count, sender)
threading.Thread(target=serve, daemon=True).start()
subprocess.run(sys.argv[1:], check=True)
"""
ANSWERS = {"home.test": True, "corp.test": False}


@pytest.mark.parametrize(
    ("servers", "expected"),
    [(("1",), ANSWERS), long(("2", "1"), ANSWERS), (("2",), dict.fromkeys(ANSWERS))],
)
def test_silence_is_no_answer(servers: tuple[str, ...], expected: object, tmp_path: Path) -> None:
    lines = (*(f"nameserver 127.0.0.{each}" for each in servers), "search home.test", "options ndots:5", "")
    (resolver := tmp_path / "resolv.conf").write_text("\n".join(lines))
    query = name_lookups.wildcards(tuple(ANSWERS))
    script = 'ip link set lo up; mount --bind "$0" /etc/resolv.conf; exec "$@"'
    isolated = ("unshare", "--net", "--mount", "sh", "-ec", script, resolver)
    output = subprocess.check_output(
        (*isolated, sys.executable, "-c", SERVE_AND_RUN, *query.argv), timeout=30
    )
    assert query.parse(output) == expected
