"""The program of the test pods, on the loopback interface."""

from __future__ import annotations

import socket
import socketserver
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.base import installation

pytestmark = pytest.mark.needs("linux", "perl")
PROGRAM = ("perl", str((installation.TEMPLATES / "verify") / "probe.pl"))
ISOLATED = ("unshare", "--net", "--pid", "--fork", "--kill-child", "sh", "-ec")


def run(*probes: str) -> list[str]:
    return results(subprocess.check_output((*PROGRAM, "run", "0", "5", *probes), text=True))


def results(output: str) -> list[str]:
    return [line.partition(" ")[2] for line in sorted(output.splitlines())]


class NameServer(socketserver.BaseRequestHandler):
    """Knows only web.test, as in RFC 1035."""

    def handle(self) -> None:
        query, sock = self.request
        is_known = query[12:] == b"\x03web\x04test\x00\x00\x01\x00\x01"
        head = bytes.fromhex("8180 0001 0001 0000 0000" if is_known else "8183 0001 0000 0000 0000")
        record = bytes.fromhex("c00c 0001 0001 0000001e 0004") + socket.inet_aton("10.96.0.7")
        sock.sendto(query[:2] + head + query[12:] + record * is_known, self.client_address)


@pytest.fixture
def name_server() -> Iterator[int]:
    with socketserver.UDPServer(("127.0.0.1", 0), NameServer) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server.server_address[1]
        server.shutdown()


def test_a_lookup_passes_only_with_the_expected_address(name_server: int) -> None:
    questions = ("web.test.,10.96.0.7", "web.test.,10.96.0.8", "other.test.,10.96.0.7")
    assert run(*(f"dns-udp,127.0.0.1,{name_server},{each}" for each in questions)) == [
        "ok",
        "the response for web.test. lacks 10.96.0.8",
        "the response for other.test. is NXDOMAIN",
    ]


class Wildcard(socketserver.BaseRequestHandler):
    """Has the address 192.0.2.80 for every name below home.test."""

    def handle(self) -> None:
        query, sock = self.request
        is_known = query[:-4].endswith(b"\x04home\x04test\x00")
        head = bytes.fromhex("8180 0001 0001 0000 0000" if is_known else "8183 0001 0000 0000 0000")
        record = bytes.fromhex("c00c 0001 0001 0000001e 0004") + socket.inet_aton("192.0.2.80")
        sock.sendto(query[:2] + head + query[12:] + record * is_known, self.client_address)


@pytest.mark.parametrize(
    ("domains", "ndots", "passes"),
    [("corp.test", 5, True), ("corp.test home.test", 5, False), ("home.test", 2, True)],
)
def test_a_search_takes_an_applications_path(domains: str, ndots: int, passes: bool, tmp_path: Path) -> None:
    (resolver := tmp_path / "resolv.conf").write_text(
        f"search ns.svc.cluster.local svc.cluster.local {domains}\n"
        f"nameserver 127.0.0.1\noptions ndots:{ndots}\n"
    )
    program = Path(PROGRAM[1]).read_text().replace("/etc/resolv.conf", str(resolver))
    with socketserver.UDPServer(("127.0.0.1", 0), Wildcard) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        probe = f"search,,{server.server_address[1]},web,10.96.0.7"
        ran = subprocess.run(
            ("perl", "-", "run", "0", "5", probe), input=program, text=True, capture_output=True
        )
        server.shutdown()
    wildcard = "the search domain home.test has a wildcard, whose address applications get for web.ns.svc."
    assert results(ran.stdout) == ["ok" if passes else f"{wildcard}cluster.local"]


@pytest.mark.needs("root", "ip", "unshare")
@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_probes_tell_the_server_from_a_closed_port(address: str) -> None:
    expected = {
        **{f"{kind},{address},80": "ok" for kind in ("tcp", "udp", "full-tcp", "full-udp")},
        **{f"{kind},{address},81": "connection refused" for kind in ("tcp", "udp")},
        f"full-udp,{address},81": "connection refused with 1450 bytes",
        f"api,{address},80": "the response is not an API server's",
        f"denied,{address},80": "the connection was accepted",
        f"denied,{address},81": "ok",
    }
    script = f'ip link set lo up mtu 1450; ("$@" serve 80 &) | read -r _; "$@" run 0 5 {" ".join(expected)}'
    output = subprocess.check_output((*ISOLATED, script, "sh", *PROGRAM), text=True, timeout=60)
    assert results(output) == list(expected.values())


def test_a_failed_write_names_its_cause(tmp_path: Path) -> None:
    subprocess.run((*PROGRAM, "write", tmp_path / "file"), check=True)
    failed = subprocess.run((*PROGRAM, "write", "/dev/full"), capture_output=True, text=True)
    assert failed.returncode and "No space left on device" in failed.stderr
